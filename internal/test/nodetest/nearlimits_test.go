//go:build system || invariants

package nodetest

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/lsm/vfs"
)

// nearAfterLook waits in a bubble for a node's next look at its limits, and gives those that are near.
func nearAfterLook(t *testing.T, db *kvstore.DB) (resources []string, status string) {
	time.Sleep(11 * time.Second)
	s, err := db.Status(ctx)
	require.NoError(t, err)
	for _, l := range s.Limits {
		require.Contains(t, db.Metrics().Limits, l)
		resources = append(resources, l.Resource)
	}
	return resources, s.String()
}

// putRandom writes keys whose values do not compress.
func putRandom(db *kvstore.DB, from, count, size int) error {
	var b kvstore.Batch
	value, random := make([]byte, size), rand.NewChaCha8([32]byte{byte(from)})
	for i := range count {
		random.Read(value)
		b.Put(fmt.Sprint(from+i), value)
	}
	return db.Apply(ctx, &b)
}

func TestDiskIsNearBeforePutsAreRefused(t *testing.T) {
	effort.SkipInQuickRun(t)
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		disk := vfs.NewMem(1)
		disk.SetCapacity(16 << 20)
		db, err := kvstore.Open("node", &kvstore.Options{FS: disk, Seed: 1, Partitions: 8, MemoryBytes: 4 << 20, Logger: slog.New(slog.NewTextHandler(&log, nil))})
		require.NoError(t, err)
		defer db.Close()
		keys := 0
		for ; ; keys += 25 {
			near, status := nearAfterLook(t, db)
			if near != nil {
				require.Equal(t, []string{"disk"}, near)
				require.Regexp(t, `near a limit: disk, .* MB: .*Options.ColdDir`, status)
				break
			}
			require.NoError(t, putRandom(db, keys, 25, 10_000))
		}
		require.Greater(t, keys, 600, "it does not warn of a volume that is half empty")
		require.NoError(t, putRandom(db, keys, 25, 10_000))

		disk.SetCapacity(64 << 20)
		near, _ := nearAfterLook(t, db)
		require.Empty(t, near)
		require.NoError(t, db.Close())
		require.Equal(t, 1, strings.Count(log.String(), "nears a limit: disk"))
		require.Regexp(t, `WARN.*nears a limit: disk.*Options.ColdDir.*\n(.*\n)*.*INFO.*clear of a limit again: disk.*duration=`, log.String())
	})
}

func TestIndexesAreNearUntilMemoryIsRaised(t *testing.T) {
	effort.SkipInQuickRun(t)
	synctest.Test(t, func(t *testing.T) {
		o := &kvstore.Options{FS: vfs.NewMem(1), Seed: 1, Partitions: 8, MemoryBytes: 32 << 20}
		db, err := kvstore.Open("node", o)
		require.NoError(t, err)
		const keys = 300_000
		for from := 0; from < keys; from += 1000 {
			require.NoError(t, putRandom(db, from, 1000, 1))
		}
		for _, memory := range []int64{1 << 20, 8 << 20} {
			require.NoError(t, db.Close())
			o.MemoryBytes = memory
			db, err = kvstore.Open("node", o)
			require.NoError(t, err)
			for i := 0; i < keys; i += 1000 {
				_, err := db.Get(ctx, fmt.Sprint(i))
				require.NoError(t, err)
			}
			near, status := nearAfterLook(t, db)
			if memory > 1<<20 {
				require.Empty(t, near)
			} else {
				require.Regexp(t, `near a limit: indexes, .*raise Options.MemoryBytes`, status)
			}
		}
		require.NoError(t, db.Close())
	})
}
