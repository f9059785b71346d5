package move

import (
	"encoding/binary"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
)

func TestLimitsForMemory(t *testing.T) {
	for _, test := range []struct {
		memory       int64
		receivers    int
		page, window uint64
	}{
		{16 << 20, 1, 768 << 10, 4 << 20},
		{64 << 20, 1, 768 << 10, 12 << 20},
		{256 << 20, 1, 3 << 20, 12 << 20},
		{1 << 30, 1, 12 << 20, 48 << 20},
		{1 << 30, 3, 4 << 20, 16 << 20},
		{1 << 40, 1, 12 << 20, 48 << 20},
	} {
		require.Equal(t, replica.StreamLimits{PageBytes: test.page, WindowBytes: test.window}, limitsForMemory(test.memory, test.receivers))
	}
}

func TestSilentReceiversAreForgotten(t *testing.T) {
	var s receiverSet
	now := time.Unix(0, 0)
	require.Equal(t, 1, s.add(now, "a"))
	require.Equal(t, 2, s.add(now, "b"))
	require.Equal(t, 1, s.add(now.Add(2*receiverTimeout), "b"))
}

func TestGaugeSettles(t *testing.T) {
	large := limitsForMemory(1<<30, 1)
	for _, test := range []struct {
		name        string
		limits      replica.StreamLimits
		link, disk  float64 // bytes a second
		recordBytes int
		most        uint64
	}{
		{"no obstacle", large, 4e9, 1e8, 1e4, largestPageBytes},
		{"no limits stated", replica.StreamLimits{}, 4e9, 1e8, 1e4, basePageBytes},
		{"slow link", large, 1e8, 1e9, 1e4, 600_000},
		{"slow disk", large, 4e9, 1e6, 1e4, 3 << 20},
		{"tiny records", large, 4e9, 1e9, 32, 32 * maxPageRecords},
	} {
		// Each case begins on a fast link, which must be forgotten.
		g := sourceGauge{linkBytes: 1e8}
		for range 1000 {
			bytes := max(g.pageBytes, basePageBytes) / 2
			served := time.Duration(float64(bytes) / test.disk * 1e9)
			took := served + time.Duration(float64(bytes)/test.link*1e9)
			g.add(replySample{limits: test.limits, bytes: int(bytes), records: int(bytes) / test.recordBytes, took: took, served: served}, 10*time.Second)
		}
		require.LessOrEqual(t, g.pageBytes, test.most, test.name)
		require.GreaterOrEqual(t, g.pageBytes, test.most/2, test.name)
	}
}

func TestTurnsEndWhenSourcesNumberActorsDifferently(t *testing.T) {
	page := func(uid, actor uint64) *streamedPage {
		// This is an excerpt with one actor, and one block of 16 bytes.
		b := make([]byte, 24+8+12+16)
		binary.LittleEndian.PutUint32(b[16:], 1)
		binary.LittleEndian.PutUint32(b[20:], 1)
		binary.LittleEndian.PutUint64(b[24:], actor)
		binary.LittleEndian.PutUint32(b[40:], 16)
		return &streamedPage{turns: 2, samples: []replySample{{sourceUID: uid}}, blocks: lsm.Blocks{Encoded: b}}
	}
	var turns sourceTurns
	turns.observe(page(1, 7))
	turns.observe(page(2, 7))
	turns.observe(page(2, 8))
	require.False(t, turns.ended)
	turns.observe(page(1, 7))
	require.True(t, turns.ended)
}
