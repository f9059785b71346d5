package store

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/lsm"
	"example.com/kvstore/lsm/vfs"
)

// TestScanOutboxPauses: among tombstones it does so beside clients, but only so long.
func TestScanOutboxPauses(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	synctest.Test(t, func(t *testing.T) {
		const entries, presentEvery = 80_000, 400
		paused := func(s *Store, busy bool) time.Duration {
			for from := 0; from < entries; from += presentEvery {
				batch := make([]HintEntry, presentEvery)
				for i := range batch {
					batch[i] = HintEntry{Key: fmt.Append(nil, from+i), Present: i == 0}
				}
				require.NoError(t, s.WriteHintEntries(batch))
			}
			began, found := time.Now(), 0
			if busy {
				s.Throttle.RecordWriteStart(began, []lsm.Record{{}})
				s.Throttle.RecordWriteEnd(began, []lsm.Record{{}}, nil)
			}
			for _, err := range s.ScanHintEntries {
				require.NoError(t, err)
				time.Sleep(time.Millisecond) // its work
				found++
			}
			require.Equal(t, entries/presentEvery, found)
			return time.Since(began) - time.Duration(found)*time.Millisecond
		}
		idle, err := OpenOffline(open(t).life, Config{FS: vfs.NewMem(1)}, "idle") // which purges nothing
		require.NoError(t, err)
		defer idle.Close()
		require.Zero(t, paused(idle.Store, false))
		require.Equal(t, 100*time.Millisecond, paused(idle.Store, true))
	})
}
