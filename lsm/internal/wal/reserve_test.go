package wal

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/internal/base"
)

func TestLargeBatchesDoNotCrowdOutSmallOnes(t *testing.T) {
	const limit = 1 << 20
	b := NewBuffer(limit)
	defer b.Free()
	add := func(valueBytes int) error {
		return b.Append(Entry{Batch: []base.Record{{Kind: base.Value, Key: []byte("key"), Value: make([]byte, valueBytes)}}})
	}
	for range 2 {
		require.NoError(t, add(2*limit))
		require.ErrorIs(t, add(8000), ErrFull)
		accepted := 0
		for add(1000) == nil {
			accepted++
		}
		require.InDelta(t, limit/smallReserveDivisor/1000, accepted, 4)
		b.TakeGroup()
	}
}

func TestFillingTheReserveGrowsTheBufferAtMostOnce(t *testing.T) {
	const limit = 4 << 20
	for _, largeBytes := range []int{limit / 16, limit, limit + limit/2} {
		b := NewBuffer(limit)
		defer b.Free()
		add := func(valueBytes int) error {
			return b.Append(Entry{Batch: []base.Record{{Kind: base.Value, Key: []byte("key"), Value: make([]byte, valueBytes)}}})
		}
		for b.Bytes() < limit {
			require.NoError(t, add(largeBytes))
		}
		capacities := map[int64]bool{b.MemoryBytes(): true}
		for add(1000) == nil {
			capacities[b.MemoryBytes()] = true
		}
		require.LessOrEqual(t, len(capacities), 2, "after batches of %d bytes", largeBytes)
	}
}
