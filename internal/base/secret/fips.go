package secret

import (
	"crypto/fips140"
	"crypto/hmac"
	"crypto/sha256"
	"hash"
	"slices"
)

// MinFIPSBytes is the minimum length of a key under GODEBUG=fips140=only.
const MinFIPSBytes = 14

// TooShortForFIPS reports whether GODEBUG=fips140=only is in force and forbids one of the secrets as a key. It ignores
// empty secrets, which are not set.
func TooShortForFIPS(secrets ...string) bool {
	isTooShort := func(s string) bool { return s != "" && len(Bare(s)) < MinFIPSBytes }
	return fips140.Enforced() && slices.ContainsFunc(secrets, isTooShort)
}

// NewMAC returns an HMAC-SHA256. Unlike hmac.New, it does not panic at a short key under GODEBUG=fips140=only. A node
// without secrets uses the empty key, which protects nothing. Options refuse other short keys with TooShortForFIPS.
func NewMAC(key []byte) (mac hash.Hash) {
	if len(key) >= MinFIPSBytes {
		return hmac.New(sha256.New, key)
	}
	fips140.WithoutEnforcement(func() { mac = hmac.New(sha256.New, key) })
	return mac
}
