package lsm

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestNextPieceBytes(t *testing.T) {
	const ms, mib = time.Millisecond, 1 << 20
	for _, test := range []struct {
		name           string
		piece          int64
		sync           tableSync
		fastestWALSync time.Duration
		want           int64
	}{
		{"a fast volume", 0, tableSync{64 * mib, 99 * ms}, ms, 0},
		{"a long queue", 0, tableSync{64 * mib, 400 * ms}, ms, 4 * mib},
		{"a volume on which each sync is slow", 0, tableSync{64 * mib, 400 * ms}, 100 * ms, 0},
		{"a slow piece", 5 * mib, tableSync{5 * mib, 31250 * time.Microsecond}, ms, 4 * mib},
		{"a hiccup", 4 * mib, tableSync{4 * mib, time.Second}, ms, 2 * mib},
		{"the smallest piece", minPieceBytes, tableSync{minPieceBytes, time.Second}, ms, minPieceBytes},
		{"the end of a table", 4 * mib, tableSync{mib, time.Second}, ms, 4 * mib},
		{"a fast piece", 4 * mib, tableSync{4 * mib, 10 * ms}, ms, 5 * mib},
		{"a volume that has recovered", 65 * mib, tableSync{65 * mib, 10 * ms}, ms, 0},
	} {
		require.InDelta(t, test.want, nextPieceBytes(test.piece, test.sync, test.fastestWALSync), 1, test.name)
	}
}

func TestAllowedBulkRate(t *testing.T) {
	const memtableBytes = 10_000
	for _, test := range []struct {
		name                  string
		memtables, compaction float64
		flushRate, want       uint64
	}{
		{"no backlog", -0.5, 0, 1000, 0},
		{"no flush yet", 1, 1, 0, 0},
		{"memtables fill up", 0.5, 0, 1000, 675},
		{"short flushes", 0.5, 1, 60_000, 0},
		{"some compactions are due", 0, 0.75, 1000, 0},
		{"flushes are about to stall", 0, 1, 1000, 100},
	} {
		require.InDelta(t, test.want, allowedBulkRate(test.memtables, test.compaction, test.flushRate, memtableBytes), 1, test.name)
	}
}

func TestBulkRateEndsAfterALoad(t *testing.T) {
	var r bulkRate
	r.set(time.Minute, 1000)
	require.EqualValues(t, 1000, r.at(time.Minute+bulkRateValidFor))
	require.Zero(t, r.at(time.Minute+bulkRateValidFor+1))
}
