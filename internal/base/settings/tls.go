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

// Certificates gives a function that tells what the files of a certificate and its key hold now.
// Messages name the setting.
func Certificates(log *slog.Logger, warnings *Doubts, setting, cert, key string) (func() []tls.Certificate, error) {
	return newPEMReloader(log, warnings, setting, parseCertificate, cert, key)
}

// Authorities is Certificates for a file of authorities.
func Authorities(log *slog.Logger, warnings *Doubts, setting, file string) (func() *x509.CertPool, error) {
	return newPEMReloader(log, warnings, setting, parseAuthorities, file)
}

func parseCertificate(pems [][]byte) ([]tls.Certificate, error) {
	cert, err := tls.X509KeyPair(pems[0], pems[1])
	return []tls.Certificate{cert}, err
}

func parseAuthorities(pems [][]byte) (*x509.CertPool, error) {
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(pems[0]) {
		return nil, errors.New("the file holds no certificate in PEM")
	}
	return pool, nil
}

// newPEMReloader gives a function that tells what some PEM files hold now, or nothing if they have no
// names. While they are missing, half written or do not fit, it tells what they held before, and
// doubts has the reason.
func newPEMReloader[T any](log *slog.Logger, warnings *Doubts, setting string, parse func([][]byte) (T, error), files ...string) (func() T, error) {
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
		value, _ := reload() // The log and the doubts have the error.
		return value
	}, nil
}

// A pemFiles has the last content of its files that could be used.
type pemFiles[T any] struct {
	files []string
	parse func([][]byte) (T, error)
	pems  [][]byte
	value T
}

func (r *pemFiles[T]) reload() (err error) {
	pems := make([][]byte, len(r.files))
	for i, file := range r.files {
		if pems[i], err = readFile(file); err != nil {
			return err
		}
	}
	if slices.EqualFunc(pems, r.pems, bytes.Equal) {
		return nil
	}
	// The parsers take what is whole of a chain or a bundle that is cut off.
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
