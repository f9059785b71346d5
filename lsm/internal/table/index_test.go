package table

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestDecodeEntry: numbers of every size come back whatever follows them, and a cut entry is refused.
func TestDecodeEntry(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 20_000 {
		delta, length := random.Uint64()>>random.IntN(65), random.Uint64()>>(40+random.IntN(25))
		b := appendIndexEntry(nil, delta, length)
		size := len(b)
		for range random.IntN(12) {
			b = append(b, byte(random.Uint32()))
		}
		gotDelta, gotLength, n := decodeEntry(b)
		require.Equal(t, []uint64{delta, length, uint64(size)}, []uint64{gotDelta, gotLength, uint64(n)})
		_, _, n = decodeEntry(b[:random.IntN(size)])
		require.Zero(t, n)
	}
}
