// Package secret says when two tokens or keys are the same. White space around one does not count:
// it comes from the file or the shell that carried it, and a header of HTTP cannot have it.
package secret

import (
	"crypto/sha256"
	"crypto/subtle"
	"strings"
)

// Bare is s without the white space around it. A secret that is nothing else stays as it is, so
// that it does not become "no secret".
func Bare(s string) string {
	if bare := strings.TrimSpace(s); bare != "" {
		return bare
	}
	return s
}

// Matches reports whether given is one of the secrets. Empty ones match nothing. The time that it
// takes tells neither their content nor their length.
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
