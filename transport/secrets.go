package transport

import (
	"errors"
	"slices"

	"example.com/kvstore/internal/base/secret"
)

// Whitespace around a key or token is ignored. If both sides set flagTrimsSecrets, they authenticate with the
// trimmed secret. A peer of version 0.2 does not trim its secret, so this side tries each common kind of trailing
// whitespace. An acceptor checks all variants in one handshake, whereas a dialer needs a new connection for each.

// whitespaceVariants returns the secret s with each common kind of trailing whitespace, most likely first. Peers of
// version 0.2 do not trim their secret, so theirs may end in a newline, for example.
func whitespaceVariants(s string) []string {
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

// findWhitespaceVariant tries the secret with each common kind of trailing whitespace, and returns the first
// variant that peerKnows accepts.
func findWhitespaceVariant(secret string, peerKnows func(string) bool) (variant string, found bool) {
	all := whitespaceVariants(secret)
	if i := slices.IndexFunc(all, peerKnows); i >= 0 {
		return all[i], true
	}
	return "", false
}

// dialSecret returns the secret that this endpoint authenticates with when it dials.
func (c *Config) dialSecret() string {
	if c.AsClient {
		return c.Token
	}
	return string(c.ClusterKey)
}

// withDialSecret returns a copy of c that authenticates with s.
func (c Config) withDialSecret(s string) Config {
	if c.AsClient {
		c.Token = s
	} else {
		c.ClusterKey = []byte(s)
	}
	return c
}

// A secretWhitespaceError means that the acceptor refused the secret, but may accept it with different surrounding
// whitespace.
type secretWhitespaceError struct{ error }

func (e secretWhitespaceError) Unwrap() error { return e.error }

// markRetryableIfPeerKeepsWhitespace wraps a handshake error in a secretWhitespaceError if the secret was refused by an old
// peer that does not trim whitespace. The dialer then retries with different trailing whitespace.
func markRetryableIfPeerKeepsWhitespace(err error, theirs hello) error {
	if theirs.flags&flagTrimsSecrets == 0 && (errors.Is(err, ErrBadKey) || errors.Is(err, ErrBadToken)) {
		return secretWhitespaceError{err}
	}
	return err
}
