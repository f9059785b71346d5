//go:build system || invariants

package integration_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"regexp"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"example.com/kvstore"
	"example.com/kvstore/backup"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lock"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/ring"
)

// holdOnlyTheirOwn wants each node to have exactly the keys of its partitions.
func (w *world) holdOnlyTheirOwn() {
	for _, n := range w.Running() {
		held, err := probe.LocalRecords(n.DB())
		w.NoError(err)
		place := probe.Store(n.DB()).Place()
		for key := range w.model {
			_, has := held[key]
			w.Equal(place.Owned.Has(place.Ring.Partition(ring.Token(key))), has, "%s at %s", key, n.ID())
		}
	}
}

// Litestream 564 and 631: a restore that failed for an earlier time, or took an older generation.
func TestRestoreIntoAnySizeAndTime(t *testing.T) {
	inWorld(t, func(w *world) {
		w.found(0, 1, 2)
		w.put("k", 100, 10)
		good := w.now()
		w.put("k", 150, 10)
		bad := w.now()
		w.archived(3 * time.Second)
		w.loseAll()
		w.restore.IfArchived, w.restore.At, w.model = false, good.at, good.model
		w.configure = func(_ int, o *kvstore.Options) { o.Partitions = 64 }
		w.found(3, 4, 5, 6, 7)
		w.holdOnlyTheirOwn()
		w.holds(w.db(), w.model)
		w.Equal(good.at.UnixMilli(), w.status().Restored.UnixMilli())

		w.put("later", 50, 10)
		w.delete("k1")
		w.archived(3 * time.Second)
		w.loseAll()
		w.configure = nil
		w.found(0, 1, 2)
		w.holds(w.db(), w.model)
		w.covers(bad)
	})
}

func TestRestoreResumes(t *testing.T) {
	inWorld(t, func(w *world) {
		w.found(0)
		w.put("k", 200, 10)
		w.Stop(0)
		w.loseAll()
		w.bucket.SetFaults(kvtest.BucketFaults{Delay: 3 * time.Second})
		w.SlowDisk(1, 100*time.Millisecond)
		w.start(1)
		pending := func() int { return probe.Store(w.db()).Loading.PendingPartitions().Len() }
		for pending() == 0 || pending() == 16 {
			w.Less(w.Now(), 5*time.Minute)
			time.Sleep(50 * time.Millisecond)
		}
		left := pending()
		w.Crash(1)
		w.bucket.SetFaults(kvtest.BucketFaults{Away: true})
		w.start(1)
		w.ErrorContains(w.whyNotReady(1), fmt.Sprint(16-left, " of this node's 16 partitions are loaded"))
		_, err := w.db().Get(w.ctx, "k1", kvstore.One)
		w.ErrorIs(err, kvstore.ErrNotReady)
		w.Stop(1)

		source := w.restore
		w.restore = nil
		w.start(1)
		w.ErrorContains(w.whyNotReady(1), "is being restored")
		w.Stop(1)
		w.restore = source
		w.bucket.SetFaults(kvtest.BucketFaults{})
		w.found(1)
		w.holds(w.db(), w.model)
	})
}

// Damage to a node's own keys can take the note of its progress, or uncover an older one.
func TestRestoreWithLostProgress(t *testing.T) {
	for name, note := range map[string][]byte{"none": nil, "older": {0xff, 0xff}} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				w.found(0)
				w.put("k", 50, 10)
				w.Stop(0)
				w.loseAll()
				w.found(1, 2, 3)
				w.delete("k1")
				time.Sleep(sim.TwoRounds)
				w.Zero(sim.CompactAndCountTombstones(w.Cluster))

				own := probe.Store(w.db())
				w.NoError(own.Keys.Remove("restore/pending"))
				if note != nil {
					w.NoError(own.Keys.Set(store.BytesKeyUpdate("restore/pending", note)))
				}
				w.NoError(own.Keys.Set(store.BytesKeyUpdate("node/salvaged", []byte{1})))
				w.Stop(1)
				w.Restart(1)
				w.Equal(16, w.db().Metrics().Incomplete)
				w.Settle()
				sim.AwaitDataRecovered(w.Cluster, 5*time.Minute)
				w.NotContains(sim.LocalRecords(w.Cluster, 1), "k1")
				w.holds(w.db(), w.model)
			})
		})
	}
}

func TestRestoreFromBackups(t *testing.T) {
	inWorld(t, func(w *world) {
		shared, later := vfs.NewMem(1), w.archive
		open := func(dir string, from *kvstore.RestoreFrom) (*kvstore.DB, error) {
			return kvstore.Open(dir, &kvstore.Options{FS: shared, Partitions: 4, MemoryBytes: 1 << 20, RestoreFrom: from})
		}
		w.archive = nil
		w.found(0, 1, 2)
		w.put("k", 100, 10)
		w.Partition([]int{2})
		w.delete("k1")
		for _, i := range []int{1, 2} {
			dir := fmt.Sprint("/copy", i)
			w.NoError(w.Node(i).DB().Backup(w.ctx, dir))
			w.copyTree(w.Node(i).Disk(), shared, dir)
			for to := 3; to < 7; to++ {
				w.copyTree(shared, w.Node(to).Disk(), dir)
			}
		}
		_, err := open("/new", &kvstore.RestoreFrom{Backups: []string{"/copy2"}})
		w.ErrorIs(err, kvstore.ErrDataLoss)
		w.loseAll()
		w.Heal()
		w.archive, w.restore = later, &kvstore.RestoreFrom{Backups: []string{"/copy1", "/copy2"}}
		w.found(3, 4, 5, 6)
		w.holdOnlyTheirOwn()
		w.holds(w.db(), w.model)
		w.archived(30 * time.Second)
		w.covers()
	})
}

func (w *world) copyTree(from, to vfs.FS, name string) {
	info, err := from.Stat(name)
	w.NoError(err)
	if info.Dir {
		names, err := from.List(name)
		w.NoError(errors.Join(err, to.MkdirAll(name)))
		for _, child := range names {
			w.copyTree(from, to, name+"/"+child)
		}
		return
	}
	in, err := from.Open(name)
	w.NoError(err)
	out, err := to.Create(name)
	w.NoError(err)
	_, err = io.Copy(io.NewOffsetWriter(out, 0), io.NewSectionReader(in, 0, info.Size))
	w.NoError(errors.Join(err, in.Close(), out.Close()))
}

func TestAServiceSurvivesAFullStop(t *testing.T) {
	inWorld(t, func(w *world) {
		w.configure = func(_ int, o *kvstore.Options) { o.Owners, o.StopWithin = 3, 10*time.Second }
		w.archive.Every = time.Minute // so that only the last upload can have the writes
		w.loseAll()
		w.found(0, 1, 2, 3)
		w.put("k", 50, 10)
		var stops sync.WaitGroup
		began := time.Now()
		for _, n := range w.Running() {
			stops.Go(func() { assert.NoError(w.T, n.DB().Shutdown(w.ctx)) })
		}
		stops.Wait()
		w.Less(time.Since(began), 9*time.Second)
		w.loseAll()

		w.bucket.SetFaults(kvtest.BucketFaults{Away: true})
		w.start(4, 5, 6, 7)
		w.ErrorContains(w.whyNotReady(4), "the bucket is away")
		w.bucket.SetFaults(kvtest.BucketFaults{})
		w.NoError(w.whyNotReady(4))
		w.Settle()
		w.holds(w.db(), w.model)

		w.bucket.SetFaults(kvtest.BucketFaults{Away: true})
		w.founders = append(w.founders, 8)
		w.Restart(8)
		w.NoError(w.whyNotReady(8), "an instance that joins needs no bucket")
	})
}

func TestFoundersMustAgree(t *testing.T) {
	inWorld(t, func(w *world) {
		w.found(0)
		w.Stop(0)
		w.loseAll()
		w.archive = nil
		w.configure = func(i int, o *kvstore.Options) {
			if i == 1 {
				o.RestoreFrom = nil
			}
		}
		w.start(1, 2, 3)
		w.ErrorContains(w.whyNotReady(1), "does not restore the same")
	})
}

func TestNoRestoreBesideALiveCluster(t *testing.T) {
	inWorld(t, func(w *world) {
		w.archive.Keep = 3 * time.Minute
		w.loseAll()
		w.found(0)
		w.put("k", 10, 10)
		time.Sleep(5 * time.Minute)
		w.start(1)
		w.ErrorContains(w.whyNotReady(1), "answers at n0:1")
		w.Partition([]int{0})
		for range 30 {
			w.put("k", 1, 10)
			time.Sleep(time.Second)
		}
		w.Nil(w.Node(1).DB().Ring())

		// A cluster that is both idle and out of reach is taken for lost. If it writes again, nothing is guessed or pruned.
		w.await("restore", time.Minute, func() bool { return w.whyNotReady(1) == nil })
		old := w.status().ClusterID
		w.put("k", 10, 10)
		w.await("fault", time.Minute, func() bool { return w.status().Fault != "" })
		w.Stop(0)
		w.Stop(1)
		objects := w.names(old)
		w.found(1)
		time.Sleep(10 * time.Minute)
		w.Equal(objects, w.names(old))
		_, err := w.open().Check(w.ctx)
		w.ErrorContains(err, "side by side")
		w.holds(w.open().Of(old).At(time.Time{}), w.model)
		w.loseAll()
		w.start(2)
		w.ErrorIs(w.whyNotReady(2), kvstore.ErrIncompatible)
		w.Stop(2)
		w.restore.IfArchived, w.restore.ClusterID = false, old
		w.found(2)
		w.holds(w.db(), w.model)
		w.archived(3 * time.Second)
		w.await("pruning of both", 20*time.Minute, func() bool { return len(w.check().Clusters) == 1 })
		w.covers()
	})
}

// etcd 16028: revisions that went back with a restore.
func TestFencingTokensNeverGoBack(t *testing.T) {
	inWorld(t, func(w *world) {
		token := func() uint64 {
			l, err := lock.Try(w.ctx, w.db(), "lock", time.Minute)
			w.NoError(err)
			w.NoError(l.Release(w.ctx))
			return l.Token()
		}
		w.found(0, 1, 2)
		w.put("k", 10, 10)
		early := w.now()
		time.Sleep(5 * time.Second)
		given := token()
		w.archived(3 * time.Second)
		w.loseAll()
		w.restore.IfArchived, w.restore.At = false, early.at
		for i := 3; i < 6; i++ {
			w.Skew(i, -time.Hour)
		}
		w.found(3, 4, 5)
		w.Greater(token(), given)
		w.put("k", 10, 10)
		w.holds(w.db(), w.model)
	})
}

// Litestream 224 and 136: a segment that was missing, and one out of sequence.
func TestEveryFlawIsNamed(t *testing.T) {
	inWorld(t, func(w *world) {
		later := w.archive
		w.archive = nil
		w.found(0)
		w.put("old", 10, 10)
		w.Stop(0)
		w.archive = later
		w.found(0)
		for i := range 3 {
			w.archived(3 * time.Second)
			w.put(fmt.Sprint("k", i), 10, 10)
		}
		synctest.Wait() // an upload that Close interrupts would be stored twice
		w.Stop(0)
		names, objects := w.names(""), w.bucket.Objects()
		for i, name := range names {
			object := objects[name]
			for how, spoilt := range map[string][]byte{"missing": nil, "cut": object[:len(object)-1], "damaged": flipLast(object), "cut|swapped": objects[names[(i+1)%len(names)]]} {
				b := w.bucket.Clone()
				w.NoError(b.Put(w.ctx, name, spoilt))
				if spoilt == nil {
					w.NoError(b.Delete(w.ctx, name))
				}
				if spoilt != nil || i < len(names)-1 { // the loss of the newest tail cannot be seen
					w.refuses(b, how, name)
				}
			}
		}
	})
}

// refuses wants a check to name the cause, and a restore to do so too or else be whole.
func (w *world) refuses(b *kvtest.Bucket, cause, name string) {
	before := b.Objects()
	a, err := backup.Open(w.ctx, b, keys)
	if err == nil {
		_, err = a.Check(w.ctx)
	}
	w.ErrorIs(err, kvstore.ErrCorrupt, "%s %s", cause, name)
	w.Regexp(cause, err, name)
	found, err := restoreAlone(w.ctx, &kvstore.RestoreFrom{Bucket: b, Keys: keys, IfArchived: true})
	w.Equal(before, b.Objects())
	if err == nil {
		w.Equal(w.model, found, "%s %s", cause, name)
		return
	}
	w.Regexp(cause, err, name)
	nearest := regexp.MustCompile(`that works is (\S+Z)|no time can be restored`).FindStringSubmatch(err.Error())
	w.NotNil(nearest, err)
	if at, err := time.Parse(time.RFC3339, nearest[1]); err == nil {
		found, err = restoreAlone(w.ctx, &kvstore.RestoreFrom{Bucket: b, Keys: keys, At: at})
		w.NoError(err)
		w.Contains(found, "old9")
	}
}

func restoreAlone(ctx context.Context, from *kvstore.RestoreFrom) (map[string]string, error) {
	db, err := kvstore.Open("", &kvstore.Options{Partitions: 4, MemoryBytes: 1 << 20, RestoreFrom: from})
	if err != nil {
		return nil, err
	}
	defer db.Close()
	if err := db.Ready(ctx); err != nil {
		return nil, err
	}
	return contents(ctx, db)
}

func TestWritesAfterOthersHaveClosedAreKept(t *testing.T) {
	inWorld(t, func(w *world) {
		w.configure = func(_ int, o *kvstore.Options) { o.Write = kvstore.One }
		w.found(0, 1, 2)
		w.Stop(1)
		w.Stop(2)
		time.Sleep(time.Minute)
		w.put("k", 10, 10)
		w.Stop(0)
		tails := w.names("-tail-")
		w.loseAll()
		w.found(3)
		w.Stop(3)
		w.covers()

		// The new cluster builds on their only copy.
		stem := w.damage(tails[len(tails)-2])
		_, err := restoreAlone(w.ctx, w.restore)
		w.Regexp(stem+`\S* is damaged`, err)
	})
}

func TestAFlawOfTheParentNamesATimeOfThat(t *testing.T) {
	inWorld(t, func(w *world) {
		w.found(0)
		w.put("old", 10, 10)
		w.archived(3 * time.Second)
		w.put("k", 10, 10)
		w.Stop(0)
		tails := w.names("-tail-")
		w.loseAll()
		w.found(1)
		w.Stop(1)
		stem := w.damage(tails[len(tails)-2])
		w.refuses(w.bucket, "damaged.*the nearest time", stem)
	})
}
