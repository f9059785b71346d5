// Package prefetch asks the processor for memory that will be needed soon. Unlike a load
// that does not wait, so the misses of several lookups overlap.
package prefetch

import "unsafe"

const (
	lineBytes = 64
	// headLines hold a small record. The processor follows a larger one by itself.
	headLines = 3
)

// Word asks for the beginning of *p.
func Word[T any](p *T) { line(unsafe.Pointer(p)) }

// Head asks for the first lines of b.
func Head(b []byte) {
	for i := 0; i < min(len(b), headLines*lineBytes); i += lineBytes {
		Word(&b[i])
	}
}

// ToWrite asks for the beginning of *p, which is about to be changed. A store does not wait for its
// line, but the next lock or atomic operation does.
func ToWrite[T any](p *T) { lineToWrite(unsafe.Pointer(p)) }

// ToAppend asks for the first lines that an append of n bytes to b will change, as far as b has room.
func ToAppend(b []byte, n int) {
	spare := b[len(b):cap(b)]
	for i := lineBytes - 1; i < min(len(spare), n+lineBytes, (headLines+1)*lineBytes); i += lineBytes {
		ToWrite(&spare[i])
	}
}
