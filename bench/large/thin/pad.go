// Package thin implements a file system on which a terabyte of tables takes about 6 GB of disk.
//
// Values are pieces of one fixed, random text, the pad. The engine cannot compress them, so its tables have their true
// size. The file system stores a reference wherever a table repeats the pad, and all other bytes as they are. It is
// lossless for any content, and knows nothing of the table format. Files other than tables are ordinary files.
package thin

import (
	"bytes"
	"encoding/binary"
	"math/rand/v2"
)

// MaxValueBytes is the size of the largest value.
const MaxValueBytes = 1 << 20

const (
	// A piece of the pad begins at one of numStarts multiples of startStep.
	startBits = 12
	numStarts = 1 << startBits
	startStep = 64
	// minMatch is the shortest piece that is stored as a reference.
	minMatch = 16
)

// startWords holds the first eight bytes at each start of the pad.
var pad, startWords = newPad()

func newPad() (text []byte, words *[numStarts]uint64) {
	text = make([]byte, numStarts*startStep+MaxValueBytes)
	_, _ = rand.NewChaCha8([32]byte{}).Read(text) // Read never fails.
	words = new([numStarts]uint64)
	for i := range uint64(numStarts) {
		start := text[i*startStep:]
		// The low bits hold the number of the start, so that a piece reveals where it comes from.
		words[i] = binary.LittleEndian.Uint64(start)&^(numStarts-1) | i
		binary.LittleEndian.PutUint64(start, words[i])
	}
	return text, words
}

// Value returns an incompressible value that takes almost no space. The caller must not change it.
func Value(seed uint64, size int) []byte {
	const goldenRatio = 0x9e3779b97f4a7c15
	start := int(seed*goldenRatio>>(64-startBits)) * startStep
	return pad[start : start+size : start+size]
}

// findPiece returns the first part of p, p[at:at+n], that equals pad[from:from+n]. If there is none, at is len(p).
func findPiece(p []byte, likelyLength int) (at, from, n int) {
	for ; at+minMatch <= len(p); at++ {
		word := binary.LittleEndian.Uint64(p[at:])
		start := word % numStarts
		if startWords[start] != word {
			continue
		}
		from = int(start) * startStep
		n = commonPrefix(p[at:], pad[from:], likelyLength)
		if n >= minMatch {
			return at, from, n
		}
	}
	return len(p), 0, 0
}

// commonPrefix returns the length of the common prefix of a and b. It is fastest if that is near likelyLength.
func commonPrefix(a, b []byte, likelyLength int) (n int) {
	limit := min(len(a), len(b))
	// The previous piece may have matched a few more bytes by chance.
	guess := likelyLength - 8
	if guess > 0 && guess <= limit && bytes.Equal(a[:guess], b[:guess]) {
		n = guess
	}
	for step := 512; step > 0; step /= 8 {
		for n+step <= limit && bytes.Equal(a[n:n+step], b[n:n+step]) {
			n += step
		}
	}
	return n
}
