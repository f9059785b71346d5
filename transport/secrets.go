package transport

import (
	"errors"
	"slices"

	"example.com/kvstore/internal/secret"
)

// White space around a key or a token does not count. Two sides that both say so (flagTrimsSecrets) prove
// the bare secret. Version 0.2 knows only the bytes that it was given, so with it the usual forms
// are tried: all at once by an acceptor, and by a dialer one on each connection.

// secretVariants gives the ways in which another side may hold s, the likeliest first.
func secretVariants(s string) []string {
	all := []string{s}
	if s == "" {
		return all
	}
	for _, end := range []string{"", "\n", "\r\n", "\r", " "} {
		if variant := secret.Bare(s) + end; !slices.Contains(all, variant) {
			all = append(all, variant)
		}
	}
	return all
}

// findSecretVariant gives the form of s that the other side knows.
func findSecretVariant(s string, knows func(string) bool) (variant string, found bool) {
	all := secretVariants(s)
	if i := slices.IndexFunc(all, knows); i >= 0 {
		return all[i], true
	}
	return "", false
}

// credential is the secret that this endpoint proves when it dials.
func (c *Config) credential() string {
	if c.AsClient {
		return c.Token
	}
	return string(c.ClusterKey)
}

// withCredential gives a copy of c that proves s.
func (c Config) withCredential(s string) Config {
	if c.AsClient {
		c.Token = s
	} else {
		c.ClusterKey = []byte(s)
	}
	return c
}

// A secretVariantError is the refusal of a secret by an acceptor that may hold it in another form.
type secretVariantError struct{ error }

func (e secretVariantError) Unwrap() error { return e.error }

// markIfVariantMayMatch marks the end of a dialer's handshake if another form of the secret is worth a try.
func markIfVariantMayMatch(err error, theirs hello) error {
	if theirs.flags&flagTrimsSecrets == 0 && (errors.Is(err, ErrBadKey) || errors.Is(err, ErrBadToken)) {
		return secretVariantError{err}
	}
	return err
}
