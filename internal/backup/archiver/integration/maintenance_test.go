//go:build system || invariants

package integration_test

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"example.com/kvstore"
	"example.com/kvstore/backup"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm"
)

func TestTheBulkIsStoredOnce(t *testing.T) {
	inWorld(t, func(w *world) {
		const size = 4400 * 1000
		later := w.archive
		w.archive = nil
		w.found(0, 1, 2)
		w.put("k", 4400, 1000)
		for i := range 3 {
			w.NoError(probe.Compact(w.Node(i).DB()))
			w.Stop(i)
		}
		w.archive = later
		w.found(0, 1, 2)
		w.archived(time.Minute)
		w.Less(w.size(), size*12/10)
		w.put("k", 100, 10)
		w.delete("k200")
		w.archived(3 * time.Second)
		w.covers()
		for _, object := range w.bucket.Objects() {
			w.False(bytes.Contains(object, []byte(w.model["k300"][:16])), "a value is in plain text")
		}
		// Litestream 393: all was uploaded again after a restore.
		w.loseAll()
		w.found(3)
		w.holds(w.db(), w.model)
		w.archived(3 * time.Second)
		w.Less(w.size(), size*12/10)
	})
}

func TestAnArchiveBeginsWithANodeDown(t *testing.T) {
	inWorld(t, func(w *world) {
		later := w.archive
		w.archive = nil
		w.found(0, 1, 2)
		w.Stop(0)
		w.put("missed", 30, 10)
		w.Stop(1)
		w.Retire(2)
		w.archive = later
		w.Restart(0)
		w.Restart(1)
		w.archived(30 * time.Second)
		w.covers()
	})
}

// Litestream 266: a restore that got slower with each small upload. Litestream 1307: files that were deleted under it.
func TestFoldsKeepReadsShortAndWorking(t *testing.T) {
	inWorld(t, func(w *world) {
		w.found(0)
		w.put("k", 10, 10)
		early := w.now()
		w.archived(3 * time.Second)
		planned, before := w.open().At(early.at), w.names("-tail-")
		w.holds(planned, early.model)
		for range 300 {
			w.put("k", 3, 10)
			time.Sleep(time.Second)
		}
		w.NotContains(w.names(""), before[0])
		w.holds(planned, early.model)
		requests := w.bucket.Traffic().Requests
		it, err := w.open().At(time.Time{}).Get(w.ctx, "k9")
		w.NoError(err)
		w.Equal(w.model["k9"], string(it.Value))
		w.Less(w.bucket.Traffic().Requests-requests, int64(60))
	})
}

// Medusa 447 and 862: the objects of nodes that had left stayed for ever, or went too early. Litestream 1333 and
// WAL-G 230: an idle database was never pruned, or pruned of all.
func TestPruningKeepsEveryTimeWithinKeep(t *testing.T) {
	inWorld(t, func(w *world) {
		w.archive = &kvstore.Archive{Bucket: w.bucket, Unencrypted: true, Keep: 40 * time.Second, Every: 3 * time.Second}
		w.found(0, 1, 2, 3)
		w.put("secret", 1, 40)
		secret, left := []byte(w.model["secret0"]), fmt.Sprintf("%016x", probe.Store(w.Node(3).DB()).Self.UID)
		stored := func() bool {
			return slices.ContainsFunc(slices.Collect(maps.Values(w.bucket.Objects())), func(b []byte) bool { return bytes.Contains(b, secret) })
		}
		w.archived(10 * time.Second)
		w.True(stored())
		w.delete("secret0")
		w.NoError(w.Node(3).DB().Leave(w.ctx))
		w.Stop(3)
		var moments []moment
		for range 12 {
			w.put("k", 20, 10)
			moments = append(moments, w.now())
			time.Sleep(9 * time.Second)
			w.covers(moments[max(len(moments)-4, 0):]...)
		}
		w.await("pruning", 5*time.Minute, func() bool {
			return !stored() && !slices.ContainsFunc(w.names("-tail-"), func(name string) bool { return slices.Contains(w.names(left), name) }) && len(w.names("-base-")) <= 3
		})
		w.covers()
		w.check()
		_, err := contents(w.ctx, w.open().At(moments[0].at))
		w.ErrorContains(err, "the nearest time that works is")
	})
}

func TestNothingIsPrunedForADamagedBase(t *testing.T) {
	inWorld(t, func(w *world) {
		w.archive.Keep = 30 * time.Second
		w.found(0)
		w.put("k", 20, 10)
		w.await("base", 2*time.Minute, func() bool { return len(w.names("-base-")) > 0 })
		name := w.names("-base-")[0]
		w.NoError(w.bucket.Put(w.ctx, name, flipLast(w.bucket.Objects()[name])))
		for range 10 {
			time.Sleep(20 * time.Second)
			w.covers()
		}
		w.NotEqual([]string{name}, w.names("-base-"), "another one has taken its place")
	})
}

func TestALockedBucketIsAWarning(t *testing.T) {
	inWorld(t, func(w *world) {
		w.bucket.SetFaults(kvtest.BucketFaults{Locked: true})
		w.found(0)
		for range 70 {
			w.put("k", 3, 10)
			w.archived(3 * time.Second)
		}
		w.Contains(w.status().Fault, "cannot be pruned")
		w.covers()
		w.check()
		w.bucket.SetFaults(kvtest.BucketFaults{})
		w.await("pruning", time.Minute, func() bool { return len(w.names("")) < 25 && w.status().Fault == "" })
	})
}

// Litestream 251: uploads that went on although the snapshot under them was gone.
func TestAnEmptiedBucketIsFilledAgain(t *testing.T) {
	inWorld(t, func(w *world) {
		w.found(0, 1, 2)
		w.put("k", 20, 10)
		w.archived(3 * time.Second)
		for _, name := range w.names("") {
			w.NoError(w.bucket.Delete(w.ctx, name))
		}
		w.await("bases", 3*time.Minute, func() bool { return len(w.names("-base-")) >= 3 })
		w.archived(time.Minute)
		w.covers()
	})
}

func TestAForcedRecoveryIsFinal(t *testing.T) {
	inWorld(t, func(w *world) {
		w.found(0, 1, 2)
		w.put("k", 20, 10)
		kept := w.now()
		w.Stop(2)
		w.put("given up", 20, 10)
		before := w.now()
		w.archived(5 * time.Second)
		w.loseAll()
		w.Restart(2)
		time.Sleep(20 * time.Second)
		_, err := w.db().ForceRecoverWithDataLoss(w.ctx, "n0", "n1")
		w.NoError(err)
		w.model = kept.model
		w.archived(10 * time.Second)
		w.covers(before)
	})
}

func TestOneKeyReplacesAnother(t *testing.T) {
	inWorld(t, func(w *world) {
		next := []byte("another secret of thirty-two bytes")
		w.archive.Keep = 30 * time.Second
		w.found(0)
		w.put("k", 20, 10)
		w.purge()
		w.Stop(0)

		// NATS 4301: a wrong key was taken for damage, and the data deleted.
		before := w.bucket.Objects()
		w.archive.Keys = [][]byte{next}
		w.found(0)
		w.purge()
		w.Contains(w.status().Fault, "another key")
		w.Stop(0)
		w.Equal(before, w.bucket.Objects())

		w.archive.Keys = [][]byte{next, keys[0]}
		w.found(0)
		w.await("end of the old key", 5*time.Minute, func() bool {
			a, err := backup.Open(w.ctx, w.bucket, [][]byte{next})
			if err == nil {
				_, err = a.Check(w.ctx)
			}
			return err == nil
		})
		w.archive.Keys = [][]byte{next}
		w.covers()
	})
}

func TestAShorterKeepOrALeapOfTheClockPrunesNoHistory(t *testing.T) {
	inWorld(t, func(w *world) {
		w.found(0)
		w.put("k", 10, 10)
		early := w.now()
		w.put("k", 10, 10)
		w.Stop(0)
		w.archive.Keep = 20 * time.Second
		w.found(0)
		time.Sleep(2 * time.Minute)
		w.Skew(0, 30*24*time.Hour)
		time.Sleep(time.Minute)
		w.covers(early)
	})
}

func TestUndoKnowsOfPurgedDeletesAndRestores(t *testing.T) {
	inWorld(t, func(w *world) {
		w.found(0)
		w.put("k", 2, 10)
		since := w.now()
		w.delete("k0")
		w.delete("k1")
		until := w.now()
		w.put("k", 1, 10)
		w.delete("k0")
		w.purge()
		done, err := w.open().Undo(w.ctx, w.db(), since.at, until.at, kvstore.Prefix("k"))
		w.NoError(err)
		w.ElementsMatch([]backup.Undone{{Key: "k0", Action: backup.Skipped, Why: "it has changed since"}, {Key: "k1", Action: backup.Restored}}, done)

		w.loseAll()
		w.restore.IfArchived, w.restore.At = false, since.at
		w.found(1)
		w.archived(3 * time.Second)
		_, err = w.open().Undo(w.ctx, w.db(), until.at, time.Now(), kvstore.Prefix("k"))
		w.ErrorContains(err, "a restore has gone back")
	})
}

func TestNoCopyOfAPlacementKeepsAnOldKeyInUse(t *testing.T) {
	inWorld(t, func(w *world) {
		next := []byte("another secret of thirty-two bytes")
		w.configure = func(_ int, o *kvstore.Options) { o.GossipInterval, o.SuspectAfter = 5*time.Second, 20*time.Second }
		w.archive.Keep = 2 * time.Minute
		w.found(0)
		w.put("k", 20, 10)
		for _, keys := range [][][]byte{{keys[0], next}, {next, keys[0]}, {next, keys[0]}} {
			w.Stop(0)
			w.archive.Keys = keys
			w.found(0)
			w.archived(3 * time.Second)
		}
		w.await("end of the old key", 4*w.archive.Keep, func() bool {
			a, err := backup.Open(w.ctx, w.bucket, [][]byte{next})
			if err == nil {
				_, err = a.Check(w.ctx)
			}
			return err == nil
		})
		w.Len(w.names("-placement-"), 2, "the copy with the new key stays")
	})
}

func TestTheStatusNamesNoTimeThatIsPruned(t *testing.T) {
	inWorld(t, func(w *world) {
		w.archive.Keep = 20 * time.Second
		w.found(0)
		for range 90 {
			w.put("k", 1, 10)
			time.Sleep(time.Second + time.Millisecond)
			_, err := w.open().At(w.status().RestorableFrom).Reached(w.ctx)
			w.NoError(err)
		}
	})
}

func TestTheTailsOfEarlierClustersAreFolded(t *testing.T) {
	inWorld(t, func(w *world) {
		const stops = 4
		w.loseAll()
		for i := range stops {
			w.found(i)
			for range 6 {
				w.put(fmt.Sprint("k", i), 2, 10)
				w.archived(3 * time.Second)
			}
			w.Stop(i)
			w.loseAll()
		}
		w.found(stops)
		w.archived(3 * time.Second)
		w.await("folds", 5*time.Second, func() bool { return len(w.names("-tail-"))-len(w.names(w.status().ClusterID+"-tail-")) == stops })
		w.covers()
		w.check()
	})
}

func TestAStandbyForgetsATimeThatOthersMayHavePruned(t *testing.T) {
	inWorld(t, func(w *world) {
		w.archive.Keep = 10 * time.Second
		w.configure = func(_ int, o *kvstore.Options) { o.Owners = 3 }
		w.found(0, 1, 2)
		w.Restart(3)
		w.Settle()
		w.archived(5 * time.Second)
		until := func() time.Time {
			s, err := w.Node(3).DB().Status(w.ctx)
			w.NoError(err)
			return s.Archive.RestorableUntil
		}
		w.NotZero(until())
		w.Partition([]int{3})
		time.Sleep(15 * time.Second)
		w.Zero(until())
	})
}

func TestANodeThatHasMissedAChangeOfOwnersDoesNotUploadInCircles(t *testing.T) {
	inWorld(t, func(w *world) {
		w.found(0, 1, 2)
		w.archived(3 * time.Second)
		w.bucket.SetFaults(kvtest.BucketFaults{Away: true})
		w.put("first", 10, 10_000)
		time.Sleep(2 * time.Second)
		w.put("k", 30, 50_000)
		w.Partition([]int{2})
		w.Restart(3)
		changing, cancel := context.WithTimeout(w.ctx, 30*time.Second)
		defer cancel()
		for range w.db().Change(changing, kvstore.Change{Remove: []string{"n2"}}) {
		}

		w.bucket.SetFaults(kvtest.BucketFaults{Delay: 50 * time.Millisecond})
		w.archived(time.Minute)
		time.Sleep(10 * time.Second)
		uid := fmt.Sprintf("%016x", probe.UID(w.Node(2).DB()))
		w.NotContains(fmt.Sprint(w.Node(2).DB().Shutdown(w.ctx)), "archive", "it has made up for the writes that it has dropped")
		scans := slices.DeleteFunc(slices.Concat(w.names("-patch-"), w.names("-base-")), func(name string) bool { return !strings.Contains(name, uid) })
		w.LessOrEqual(len(scans), 1, "only the patch that bridges its gap is of use")
		w.covers()
	})
}

// The engine knows of damage a moment before it tells the store. A base that ends in that moment would claim a
// partition of which it may lack writes.
func TestNoBaseClaimsAPartitionThatWasDamagedWhileItWasRead(t *testing.T) {
	inWorld(t, func(w *world) {
		w.archive = nil
		w.found(0)
		w.put("k", 4600, 1000) // The base has a part, which is stored while the scan goes on.
		w.Stop(0)

		var isDamaged atomic.Bool
		w.archive = &kvstore.Archive{Keys: keys, Bucket: meddlingBucket{w.bucket, func(data []byte) []byte {
			if len(data) > 1<<20 && !isDamaged.Swap(true) {
				assert.NoError(w.T, probe.Store(w.db()).Engine().(*lsm.Tree).Doubt(0, 1, false))
			}
			return data
		}}}
		w.start(0)
		w.await("base", time.Minute, func() bool { return len(w.names("-base-")) > 0 })
		time.Sleep(10 * time.Second)
		w.True(isDamaged.Load())
		_, err := w.open().At(time.Time{}).Reached(w.ctx)
		w.ErrorIs(err, kvstore.ErrDataLoss)
	})
}
