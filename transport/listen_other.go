//go:build !unix

package transport

// stopListening is a no-op on systems where child processes do not inherit sockets.
func stopListening(uintptr) {}
