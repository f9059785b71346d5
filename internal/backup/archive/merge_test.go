package archive

import (
	"crypto/rand"
	"fmt"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm"
)

func liveHeapBytes() int64 {
	runtime.GC()
	runtime.GC() // The second collection empties the pools.
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}

func TestACursorHoldsAboutTwoPages(t *testing.T) {
	r := newTrio(t)
	var records []lsm.Record
	for i := range 300 {
		value := make([]byte, 1000)
		rand.Read(value)
		records = append(records, plain(fmt.Sprint(i), 15, value))
	}
	segment := r.logSegment(ownerA, 10, 20, records...)
	f := r.newPagePrefetcher(t.Context())
	defer f.Close()

	before := liveHeapBytes()
	cursors := make([]*cursor, 100)
	for i := range cursors {
		cursors[i] = f.openCursor(segment, allTokens, 1)
		for cursors[i].encoded == nil {
			require.NoError(t, cursors[i].advance(0))
		}
	}
	require.Less(t, (liveHeapBytes()-before)/int64(len(cursors)), int64(5*PageBytes/2))
	runtime.KeepAlive(cursors)
}
