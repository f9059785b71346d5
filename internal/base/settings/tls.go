package settings

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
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

func parseCertificate(pems [][]byte) ([]tls.Certificate, error) {
	cert, err := tls.X509KeyPair(pems[0], pems[1])
	return []tls.Certificate{cert}, err
}

func parseCACertificates(pems [][]byte) (*x509.CertPool, error) {
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(pems[0]) {
		return nil, errors.New("the file holds no certificate in PEM")
	}
	return pool, nil
}

// newPEMReloader returns a function that rereads the PEM files and returns their parsed contents, or the zero value
// if no file is named. While the files are missing, partly written or mismatched, the function returns the last
// valid contents, and the problem is shown as a warning.
func newPEMReloader[T any](
	log *slog.Logger, warnings *Warnings, setting string, parse func([][]byte) (T, error), files ...string,
) (func() T, error) {
	r := &pemFiles[T]{parse: parse}
	for _, file := range files {
		r.files = append(r.files, filepath.FromSlash(vfs.Abs(vfs.OS, file)))
	}
	if files[0] == "" {
		return func() (none T) { return none }, nil
	}
	if err := r.reload(); err != nil {
		return nil, fmt.Errorf("%s: %w", setting, err)
	}
	var mu sync.Mutex
	failing := false
	unusable := setting + ": what is there now cannot be used; the node goes on with what it has read before"
	reload := func() (T, error) {
		mu.Lock()
		defer mu.Unlock()
		err := r.reload()
		if err != nil && !failing {
			log.Warn(unusable, "err", err)
		}
		failing = err != nil
		return r.value, err
	}
	warnings.addCheck(func() string {
		_, err := reload()
		if err == nil {
			return ""
		}
		return fmt.Sprintf("%s, but would not start again: %v", unusable, err)
	})
	return func() T {
		// The error is already reported in the log and in the status warnings.
		value, _ := reload()
		return value
	}, nil
}

// pemFiles caches the last valid contents of a set of PEM files.
type pemFiles[T any] struct {
	files []string
	parse func([][]byte) (T, error)
	pems  [][]byte
	value T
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
	if i := slices.IndexFunc(pems, isTruncatedPEM); i >= 0 && r.pems != nil {
		return fmt.Errorf("%s is cut off", r.files[i])
	}
	value, err := r.parse(pems)
	if err != nil {
		return fmt.Errorf("%s: %w", r.files[0], err)
	}
	r.pems = pems
	r.value = value
	return nil
}

func isTruncatedPEM(pem []byte) bool {
	return bytes.Count(pem, []byte("-----BEGIN")) > bytes.Count(pem, []byte("-----END"))
}
