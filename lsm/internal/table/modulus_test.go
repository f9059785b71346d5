package table

import (
	"math"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestModulus(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for i := range 20_000 {
		m := random.Uint64()>>(1+i%63) + 1
		if i < 64 {
			m = 1 << i
		}
		multiple := math.MaxUint64 / m * m
		for _, v := range []uint64{0, m - 1, m, multiple - 1, multiple, math.MaxUint64, random.Uint64()} {
			if got := newFastModulus(m).reduce(v); got != v%m {
				require.Equal(t, v%m, got, "%d %% %d", v, m)
			}
		}
	}
}
