package transport

import (
	"crypto/rand"
	"time"
)

// Only this file and tcp.go access the real clock, randomness and network.

// now returns the current time for deadlines. Only differences are used, so a jump of the wall clock is harmless.
func now() time.Time { return time.Now() }

// until returns the time left until t. It reads only the monotonic clock, which is cheaper than calling time.Now.
func until(t time.Time) time.Duration { return time.Until(t) }

// newNonce returns a random challenge for one handshake.
func newNonce() (n [32]byte) {
	rand.Read(n[:]) // never fails
	return n
}
