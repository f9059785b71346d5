// Package secret compares access tokens and secret keys. It ignores surrounding white space, which files and shells
// tend to add and HTTP headers cannot carry.
package secret

import (
	"crypto/sha256"
	"crypto/subtle"
	"strings"
)

// Bare returns the secret without surrounding white space. If it is only white space it is returned unchanged, because an
// empty string would mean that no secret is set.
func Bare(untrimmedSecret string) (trimmed string) {
	if bare := strings.TrimSpace(untrimmedSecret); bare != "" {
		return bare
	}
	return untrimmedSecret
}

// Matches reports whether given equals one of the secrets. Empty secrets never match. It compares hashes in
// constant time, so that the comparison reveals neither a secret's content nor its length.
func Matches(given string, secrets ...string) bool {
	got := sha256.Sum256([]byte(Bare(given)))
	found := 0
	for _, s := range secrets {
		if s != "" {
			want := sha256.Sum256([]byte(Bare(s)))
			found |= subtle.ConstantTimeCompare(got[:], want[:])
		}
	}
	return found == 1
}
