package prefetch

import (
	"bytes"
	"testing"
)

func TestAnySizeIsSafe(t *testing.T) {
	memory := bytes.Repeat([]byte{7}, 5*lineBytes)
	for room := range len(memory) {
		for used := range room + 1 {
			FirstCacheLines(memory[:used:room])
			ForAppend(memory[:used:room], 2*used)
		}
	}
	ForAppend(nil, 1)
	ForWrite[int](nil)
	if bytes.Count(memory, []byte{7}) != len(memory) {
		t.Error("a prefetch has changed memory")
	}
}
