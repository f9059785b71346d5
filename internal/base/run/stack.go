package run

import "runtime"

// GrowStack grows a new goroutine's stack, in one step, to the size needed to read from the engine and reply.
// Otherwise the stack would double three times, and the runtime would adjust all its frames each time.
//
//go:noinline
func GrowStack() {
	var frame [8 << 10]byte
	runtime.KeepAlive(&frame)
}
