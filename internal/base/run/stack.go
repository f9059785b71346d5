package run

import "runtime"

// GrowStack gives a new goroutine the stack that it needs to read from the engine and to reply. Otherwise the stack
// doubles three times on the way, and each time the runtime has to adjust all the frames that are on it by then.
//
//go:noinline
func GrowStack() {
	var frame [8 << 10]byte
	runtime.KeepAlive(&frame)
}
