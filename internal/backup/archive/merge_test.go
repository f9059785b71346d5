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
		cursors[i] = f.openCursor(segment, acceptAllTokens, 1)
		for cursors[i].encoded == nil {
			require.NoError(t, cursors[i].advance(0))
		}
	}
	require.Less(t, (liveHeapBytes()-before)/int64(len(cursors)), int64(5*PageBytes/2))
	runtime.KeepAlive(cursors)
}

func TestReaderMemoryFollowsTheLogSegments(t *testing.T) {
	r := newTrio(t)
	for _, uid := range []uint64{ownerA, ownerB, ownerC} {
		r.logSegment(uid, 10, 20, plain("first", 16, nil))
		r.logSegment(uid, 20, 30, plain("second", 25, nil))
	}
	r.scan(ownerC, BaseBackup, 15, 11)
	catalog, err := r.EmptyCatalog().Refresh(t.Context())
	require.NoError(t, err)
	view, err := catalog.ViewAt("", 30, 30)
	require.NoError(t, err)
	require.EqualValues(t, 6*cursorBytes, view.EstimateReaderBytes())
}
