package run

import "runtime"

// GrowStack grows a new goroutine's stack, in one step, to the size needed to read from the engine and reply, or to
// run a Paxos ballot. Otherwise the stack would double three times, and the runtime would adjust all its frames each
// time. It costs almost nothing if the stack is large enough.
func GrowStack() { reserveLargeStackFrame(false) }

// reserveLargeStackFrame forces the stack to grow by having an 8 KiB frame. Pass false, so that no time is spent zeroing the
// frame.
//
//go:noinline
func reserveLargeStackFrame(useFrame bool) {
	if useFrame {
		var frame [8 << 10]byte
		runtime.KeepAlive(&frame)
	}
}
