package settings

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"sync"

	"example.com/kvstore/lsm/vfs"
)

// NewCertificateReloader returns a function that reloads a TLS certificate and its key from their files on every call.
// setting is the name used in errors and warnings.
func NewCertificateReloader(log *slog.Logger, warnings *Warnings, setting, cert, key string) (func() []tls.Certificate, error) {
	return newPEMReloader(log, warnings, setting, parseCertificate, cert, key)
}

// NewCAReloader returns a function that reloads a file of CA certificates on every call. setting is the name used
// in errors and warnings.
func NewCAReloader(log *slog.Logger, warnings *Warnings, setting, file string) (func() *x509.CertPool, error) {
	return newPEMReloader(log, warnings, setting, parseCACertificates, file)
}

func parseCertificate(files []string, pems [][]byte) ([]tls.Certificate, error) {
	cert, err := tls.X509KeyPair(pems[0], pems[1])
	if err == nil {
		return []tls.Certificate{cert}, nil
	}
	if bytes.Contains(pems[1], []byte("ENCRYPTED")) {
		// Package tls reports only that it cannot parse such a key.
		return nil, fmt.Errorf("%s: the private key is encrypted; remove its passphrase with 'openssl pkey'", files[1])
	}
	return nil, fmt.Errorf("the key in %s cannot be used with the certificate in %s: %w", files[1], files[0], err)
}

func parseCACertificates(files []string, pems [][]byte) (*x509.CertPool, error) {
	pool := x509.NewCertPool()
	if pool.AppendCertsFromPEM(pems[0]) {
		return pool, nil
	}
	return nil, fmt.Errorf("%s: the file holds no PEM certificate", files[0])
}

// newPEMReloader returns a function that rereads the PEM files and returns their parsed contents, or the zero value
// if no file is named. While the files are missing, partly written or mismatched, the function returns the last
// valid contents, and the problem is shown as a warning. The first file holds certificates, and a block that is ignored
// in it is a warning too.
func newPEMReloader[T any](
	log *slog.Logger, warnings *Warnings, setting string, parse func(files []string, pems [][]byte) (T, error), files ...string,
) (func() T, error) {
	r := &pemFiles[T]{log: log, setting: setting, parse: parse}
	for _, file := range files {
		r.files = append(r.files, filepath.FromSlash(vfs.Abs(vfs.OS, file)))
	}
	if files[0] == "" {
		return func() (none T) { return none }, nil
	}
	if err := r.reload(); err != nil {
		return nil, fmt.Errorf("%s: %w", setting, err)
	}
	if warnings != nil && warnings.ReadOnce {
		warnings.Add(r.warning)
		return func() T { return r.value }, nil
	}
	var mu sync.Mutex
	failing := false
	unusable := setting + ": what is there now cannot be used; the node keeps using what it read before"
	reload := func() (_ T, warning string) {
		mu.Lock()
		defer mu.Unlock()
		err := r.reload()
		if err != nil && !failing {
			log.Warn(unusable, "err", err)
		}
		failing = err != nil
		if failing {
			return r.value, fmt.Sprintf("%s, but would not start again: %v", unusable, err)
		}
		return r.value, r.warning
	}
	warnings.addCheck(func() string {
		_, warning := reload()
		return warning
	})
	return func() T {
		// The warning is already reported in the log and in the status.
		value, _ := reload()
		return value
	}, nil
}

// pemFiles caches the last valid contents of a set of PEM files.
type pemFiles[T any] struct {
	log     *slog.Logger
	setting string
	files   []string
	parse   func(files []string, pems [][]byte) (T, error)
	pems    [][]byte
	value   T
	// warning is set if value lacks some of the certificates.
	warning string
}

func (r *pemFiles[T]) reload() (err error) {
	pems := make([][]byte, len(r.files))
	for i, file := range r.files {
		if pems[i], err = ReadPEMFile(file); err != nil {
			return err
		}
	}
	if slices.EqualFunc(pems, r.pems, bytes.Equal) {
		return nil
	}
	// Reject a file that is only partly written. The PEM parser would silently ignore its incomplete last block.
	// A block that was already cut off does not keep the rest of its file from being renewed.
	for i, previous := range r.pems {
		if countUnendedBlocks(pems[i]) > countUnendedBlocks(previous) {
			return fmt.Errorf("%s is cut off", r.files[i])
		}
	}
	value, err := r.parse(r.files, pems)
	if err != nil {
		return err
	}
	r.pems = pems
	r.value = value
	r.warning = ""
	if warning := IgnoredCertificatesWarning(r.files[0], pems[0]); warning != "" {
		r.warning = r.setting + ": " + warning
		r.log.Warn(r.warning)
	}
	return nil
}

func countUnendedBlocks(pem []byte) int {
	return max(bytes.Count(pem, []byte("-----BEGIN"))-bytes.Count(pem, []byte("-----END")), 0)
}
