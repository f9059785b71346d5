package transport

import "crypto/rand"

// newNonce returns a random challenge for one handshake.
func newNonce() (n [32]byte) {
	rand.Read(n[:]) // never fails
	return n
}
