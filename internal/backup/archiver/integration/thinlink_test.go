//go:build system || invariants

package integration_test

import (
	"fmt"
	"testing"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// thinLink puts the world's bucket behind a link of that bandwidth.
func (w *world) thinLink(bytesPerSecond int64) *sim.ThrottledBucket {
	thin := &sim.ThrottledBucket{Bucket: w.bucket}
	thin.BytesPerSecond.Store(bytesPerSecond)
	return thin
}

func TestArchiveOverThinLink(t *testing.T) {
	inWorld(t, func(w *world) {
		w.archive.Bucket = w.thinLink(60_000)
		w.configure = func(_ int, o *kvstore.Options) { o.MemoryBytes = 256 << 20 }
		w.found(0, 1, 2)
		w.put("k", 100, 10_000)
		w.await("fault", time.Minute, func() bool { return w.status().Fault != "" })
		w.NotContains(w.status().Fault, "credentials")
		w.archived(5 * time.Minute)
	})
}

func TestRestoreOverThinLink(t *testing.T) {
	inWorld(t, func(w *world) {
		w.configure = func(_ int, o *kvstore.Options) { o.Partitions = 2 }
		w.found(0, 1, 2)
		w.put("k", 100, 10_000)
		w.archived(time.Minute)
		w.loseAll()
		thin := w.thinLink(30_000)
		w.restore.Bucket = thin
		w.start(3, 4, 5)
		for began := time.Now(); w.db().Health(w.ctx) != nil; time.Sleep(10 * time.Second) {
			w.Less(time.Since(began), 20*time.Minute, "%d bytes were fetched: %v", thin.Carried.Load(), w.db().Health(w.ctx))
		}
		w.Settle()
		w.holds(w.db(), w.model)
	})
}

// TestPatchesCatchUpBetweenBursts has a backlog that takes longer to upload than the time between two bursts, each of
// which overflows the buffer.
func TestPatchesCatchUpBetweenBursts(t *testing.T) {
	inWorld(t, func(w *world) {
		w.configure = func(_ int, o *kvstore.Options) { o.MemoryBytes = 16 << 20 }
		w.found(0)
		w.put("old", 50, 10)
		w.archived(3 * time.Second)
		w.bucket.SetFaults(kvtest.BucketFaults{Away: true})
		w.put("backlog", 600, 50_000)
		w.bucket.SetFaults(kvtest.BucketFaults{BytesPerSecond: 150_000})
		began := time.Now()
		for burst := 0; !w.status().RestorableUntil.After(began); burst++ {
			w.Less(burst, 10, "%v", w.status())
			w.put(fmt.Sprint("burst", burst, "-"), 30, 100_000)
			w.delete(fmt.Sprint("old", burst))
			w.delete(fmt.Sprint("backlog", burst))
			w.purge()
			time.Sleep(90 * time.Second)
		}
		w.archived(time.Minute)
		w.covers()
	})
}
