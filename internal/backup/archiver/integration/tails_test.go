//go:build system || invariants

package integration_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/backup"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/kvtest"
)

func TestEveryTimeThroughChangesOfMembers(t *testing.T) {
	inWorld(t, func(w *world) {
		w.found(0, 1, 2)
		var moments []moment
		for i, change := range []func(){
			func() { w.Restart(3); w.Settle() },
			func() { w.NoError(w.Node(3).DB().Leave(w.ctx)); w.Stop(3) },
			func() { w.Retire(2) },
			func() { w.Restart(2); w.Settle(); time.Sleep(5 * time.Second) },
			func() { w.Stop(0); w.Stop(1); w.Stop(2); moments = append(moments, w.now()); w.found(0, 1, 2) },
			func() { w.Freeze(1, 20*time.Second) },
		} {
			change()
			w.put("k", 20, 10)
			w.delete(fmt.Sprint("k", i))
			moments = append(moments, w.now())
			w.archived(3 * time.Second)
		}
		w.covers(moments...)
		w.Empty(w.check().Gaps)
		w.Empty(w.names("-base-"), "a change of members uploads no data again")
	})
}

func TestDeletesOutliveAnOutageAndACrash(t *testing.T) {
	inWorld(t, func(w *world) {
		w.found(0, 1, 2)
		w.put("k", 100, 1000)
		before := w.now()
		w.purge()
		w.bucket.SetFaults(kvtest.BucketFaults{Away: true})
		w.delete("k1")
		during := w.now()
		w.purge()
		w.Contains(w.status().Fault, "the bucket is away")
		w.Greater(w.status().Behind, 45*time.Second)
		for i := range 3 {
			w.Crash(i)
		}
		w.found(0, 1, 2)
		w.purge()
		size := w.size()
		w.bucket.SetFaults(kvtest.BucketFaults{})
		w.archived(10 * time.Second)
		w.covers(before)
		w.Less(w.size()-size, 20_000, "only what the archive lacked is uploaded")
		w.Len(w.check().Gaps, 1)
		_, err := w.open().At(during.at).Get(w.ctx, "k1")
		w.ErrorIs(err, kvstore.ErrDataLoss)
		w.ErrorContains(err, "the nearest times that work are")
		w.purge()
		w.Positive(w.db().Metrics().Engine.Purged, "the pin has moved on")
	})
}

func TestWritesNeverWaitForTheBucket(t *testing.T) {
	for _, faults := range []kvtest.BucketFaults{{Delay: time.Hour}, {Full: true}, {LosesAnswers: true}} {
		inWorld(t, func(w *world) {
			w.found(0)
			w.archived(3 * time.Second)
			w.bucket.SetFaults(faults)
			began := time.Now()
			w.put("k", 600, 4000) // more than the buffers take
			w.Less(time.Since(began), time.Second)
			w.await("fault", time.Minute, func() bool { return w.status().Fault != "" })
			w.bucket.SetFaults(kvtest.BucketFaults{})
			w.archived(time.Minute)
			w.covers()
			w.NotEmpty(w.names("-patch-"))
			w.check()
		})
	}
}

func TestNewBasesMakeUpForAReleasedPin(t *testing.T) {
	inWorld(t, func(w *world) {
		w.found(0)
		w.put("k", 10, 10)
		w.archived(3 * time.Second)
		w.bucket.SetFaults(kvtest.BucketFaults{Away: true})
		w.delete("k1")
		w.put("large", 100, 1000)
		w.purge()
		w.Zero(w.db().Metrics().Engine.Purged)
		w.Node(0).Disk().SetCapacity(1)
		w.await("release", time.Minute, func() bool { return probe.Store(w.db()).Pin.PinnedPosition() == nil })
		w.Node(0).Disk().SetCapacity(1 << 30)
		w.purge()
		w.Positive(w.db().Metrics().Engine.Purged)
		w.Crash(0)
		w.bucket.SetFaults(kvtest.BucketFaults{})
		w.found(0)
		w.archived(10 * time.Second)
		w.covers()
	})
}

// A meddlingBucket lets a test stand between a node and its puts.
type meddlingBucket struct {
	kvstore.Bucket
	meddle func(data []byte) []byte
}

func (b meddlingBucket) Put(ctx context.Context, name string, data []byte) error {
	return b.Bucket.Put(ctx, name, b.meddle(data))
}

// Litestream 1165: a process that did not stop until it was killed.
func TestAMountThatHangsHoldsUpNoStop(t *testing.T) {
	inWorld(t, func(w *world) {
		var hangs atomic.Bool
		over := make(chan struct{})
		defer close(over)
		w.archive.Bucket = meddlingBucket{w.bucket, func(data []byte) []byte {
			if hangs.Load() {
				<-over
			}
			return data
		}}
		w.found(0, 1, 2)
		hangs.Store(true)
		w.put("k", 10, 10)
		began := time.Now()
		ctx, cancel := context.WithTimeout(w.ctx, 4*time.Second)
		defer cancel()
		w.ErrorContains(w.Node(0).DB().Shutdown(ctx), "may not be in the archive")
		w.Less(time.Since(began), 5*time.Second)
		w.Stop(1)
		w.Less(time.Since(began), 11*time.Second)
	})
}

func TestAJoinAfterCrashesDoesNotShiftTheTimes(t *testing.T) {
	inWorld(t, func(w *world) {
		w.found(0)
		for range 2 {
			w.put("k", 1, 10)
			w.Crash(0)
			w.found(0)
		}
		w.Restart(1)
		w.Settle()
		time.Sleep(6 * time.Second)
		w.put("k", 1, 10)
		written := w.now()
		w.archived(5 * time.Second)
		w.covers(written)
	})
}

func TestTheLastUploadEndsWhenItIsToldTo(t *testing.T) {
	for name, end := range map[string]func(db *kvstore.DB, cancel func()){
		"deadline": func(*kvstore.DB, func()) { time.Sleep(50 * time.Second) },
		"cancel":   func(_ *kvstore.DB, cancel func()) { cancel() },
		"Close":    func(db *kvstore.DB, _ func()) { go db.Close() },
	} {
		inWorld(t, func(w *world) {
			w.found(0)
			w.bucket.SetFaults(kvtest.BucketFaults{Full: true})
			w.put("k", 10, 10)
			ctx, cancel := context.WithTimeout(w.ctx, time.Minute)
			defer cancel()
			result := make(chan error, 1)
			go func() { result <- w.db().Shutdown(ctx) }()
			time.Sleep(10 * time.Second)
			w.Empty(result)
			end(w.db(), cancel)
			told := time.Now()
			w.ErrorContains(<-result, "the bucket is full", name)
			w.Less(time.Since(told), time.Second, name)
		})
	}
}

// Velero 9951: a server that stores other bytes, and reports success.
func TestABucketThatGarblesIsNoticed(t *testing.T) {
	inWorld(t, func(w *world) {
		w.archive.Bucket = meddlingBucket{w.bucket, flipLast}
		w.found(0)
		w.await("fault", 5*time.Second, func() bool { return w.status().Fault != "" })
		w.Contains(w.status().Fault, "other bytes")
		w.Zero(w.status().RestorableUntil)
	})
}

func TestMembersWithOtherArchivesAreNoticed(t *testing.T) {
	inWorld(t, func(w *world) {
		w.configure = func(_ int, o *kvstore.Options) { o.Archive = &kvstore.Archive{Bucket: new(kvtest.Bucket), Keys: keys} }
		w.found(0, 1, 2)
		w.put("k", 10, 10)
		written := time.Now()
		time.Sleep(10 * time.Second)
		w.Contains(w.status().Fault, "on a volume that they share")
		w.True(w.status().RestorableUntil.Before(written))
	})
}

// Litestream 1171: an idle database that kept making requests.
func TestIdleNodesAreQuietAndCurrent(t *testing.T) {
	inWorld(t, func(w *world) {
		// The time includes an audit and a fold, whose 16 deletes come together.
		nodes, hours := effort.ChooseByLevel([]int{0}, []int{0}, []int{0, 1, 2}), 7
		w.configure = func(_ int, o *kvstore.Options) { o.GossipInterval, o.SuspectAfter = 5*time.Second, 20*time.Second }
		w.found(nodes...)
		w.put("k", 10, 10)
		time.Sleep(5 * time.Minute)
		before := w.bucket.Traffic().Requests
		for range 6 * hours {
			time.Sleep(10 * time.Minute)
			w.Less(w.status().Behind, time.Second)
		}
		rate := float64(w.bucket.Traffic().Requests-before) / float64(len(nodes)*hours)
		w.T.Logf("%.1f requests an hour for a node", rate)
		w.LessOrEqual(rate, 12.0)
		w.covers(moment{w.status().RestorableUntil, w.model})
	})
}

func TestTwoCentresWithOneAway(t *testing.T) {
	inWorld(t, func(w *world) {
		w.configure = func(i int, o *kvstore.Options) {
			o.DataCenter, o.Zone, o.Read, o.Write = fmt.Sprint(i/3), fmt.Sprint(i), kvstore.LocalQuorum, kvstore.LocalQuorum
		}
		w.found(0, 1, 2, 3, 4, 5)
		w.Crash(5)
		w.put("a", 10, 10)
		w.archived(3 * time.Second)
		w.Crash(3)
		w.Crash(4)
		for i := range 5 {
			w.put(fmt.Sprint("b", i), 10, 10)
			time.Sleep(time.Second + time.Millisecond)
		}
		w.Greater(w.status().Behind, 4*time.Second, "the other centre may be taking writes")
		w.covers()
		tails, objects := w.names("-tail-"), w.bucket.Objects()
		w.NoError(w.bucket.Delete(w.ctx, tails[len(tails)-7]))
		_, err := contents(w.ctx, w.open().At(time.Time{}))
		w.ErrorContains(err, "are missing; the nearest time that works is")

		time.Sleep(20 * time.Second)
		w.put("c", 10, 10)
		time.Sleep(2 * time.Second)
		w.NoError(w.bucket.Put(w.ctx, tails[len(tails)-7], objects[tails[len(tails)-7]]))
		_, err = restoreAlone(w.ctx, &kvstore.RestoreFrom{Bucket: w.bucket, Keys: keys})
		w.ErrorContains(err, "too few owners")
		found, err := restoreAlone(w.ctx, &kvstore.RestoreFrom{Bucket: w.bucket, Keys: keys, AllowPartial: true})
		w.NoError(err)
		w.Equal(w.model, found)
	})
}

func TestWritesThatAFullBufferHasDroppedAreMadeUpFor(t *testing.T) {
	for name, faults := range map[string]kvtest.BucketFaults{"away": {Away: true}, "hangs": {Delay: time.Hour}, "slow link": {BytesPerSecond: 2000}} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				w.found(0, 1, 2)
				w.put("old", 5, 10)
				w.archived(3 * time.Second)
				w.bucket.SetFaults(faults)
				w.put("first", 10, 10_000)
				time.Sleep(2 * time.Second)
				w.put("k", 30, 50_000)
				w.delete("old1")
				w.purge()
				w.bucket.SetFaults(kvtest.BucketFaults{})
				w.archived(time.Minute)
				w.covers()
			})
		})
	}
}

func TestTheLastUploadsMakeUpForABucketThatWasAwayFromTheStart(t *testing.T) {
	inWorld(t, func(w *world) {
		w.foundWithoutUploads(0, 1, 2)
		w.put("k", 30, 50_000)
		w.purge()
		w.bucket.SetFaults(kvtest.BucketFaults{})
		for i := range 3 {
			w.Stop(i)
		}
		w.covers()
	})
}

// Each owner begins its base before it can see another's, and closes before the next one has arrived.
func TestOwnersThatMakeTheirLastBasesSideBySideCoverTheEnd(t *testing.T) {
	inWorld(t, func(w *world) {
		w.configure = func(i int, o *kvstore.Options) {
			o.Archive = &kvstore.Archive{Keys: keys, Bucket: meddlingBucket{w.bucket, func(data []byte) []byte {
				time.Sleep(time.Duration((i+1)*len(data)) * 300 * time.Nanosecond)
				return data
			}}}
		}
		w.foundWithoutUploads(0, 1, 2)
		w.put("k", 100, 50_000)
		written := w.now()
		w.purge()
		stopped := make(chan error, 3)
		for _, n := range w.Running() {
			go func() { stopped <- n.DB().Shutdown(w.ctx) }()
		}
		time.Sleep(5 * time.Second)
		w.bucket.SetFaults(kvtest.BucketFaults{})
		for range 3 {
			w.NoError(<-stopped)
		}
		w.covers()
		reached, err := w.open().At(time.Time{}).Reached(w.ctx)
		w.NoError(err)
		w.True(reached.After(written.at), "the archive reaches only %v", reached)
	})
}

func TestTheLastUploadMakesUpForAFullBuffer(t *testing.T) {
	inWorld(t, func(w *world) {
		w.archive.Every = time.Minute
		w.found(0)
		w.archived(3 * time.Second)
		w.bucket.SetFaults(kvtest.BucketFaults{Away: true})
		w.put("first", 10, 50_000)
		time.Sleep(time.Second)
		w.put("k", 30, 50_000)
		w.bucket.SetFaults(kvtest.BucketFaults{})
		w.NoError(w.db().Shutdown(w.ctx))
		w.covers()
	})
}

func TestReadersOutlastABucketInTrouble(t *testing.T) {
	inWorld(t, func(w *world) {
		w.found(0)
		w.put("k", 10, 10)
		w.Stop(0)
		spoil := func(faults kvtest.BucketFaults, lasts time.Duration) {
			w.bucket.SetFaults(faults)
			time.AfterFunc(lasts, func() { w.bucket.SetFaults(kvtest.BucketFaults{}) })
		}
		spoil(kvtest.BucketFaults{Away: true}, 3*time.Second)
		a := w.open()
		for _, faults := range []kvtest.BucketFaults{{Away: true}, {Delay: time.Hour}} {
			spoil(faults, 40*time.Second)
			_, err := a.Check(w.ctx)
			w.NoError(err)
		}
		w.bucket.SetFaults(kvtest.BucketFaults{RequestsPerSecond: 1})
		w.covers()

		w.bucket.SetFaults(kvtest.BucketFaults{Away: true})
		began := time.Now()
		_, err := backup.Open(w.ctx, w.bucket, keys)
		w.ErrorIs(err, kvstore.ErrUnavailable)
		w.Less(time.Since(began), 6*time.Second, "a wrong address is told soon")
	})
}

func TestAListingEndsAlthoughTailsArriveFasterThanItsPages(t *testing.T) {
	inWorld(t, func(w *world) {
		w.archive.Every = 100 * time.Millisecond
		w.found(0)
		w.archived(3 * time.Second)
		opened := make(chan error, 1)
		go func() {
			_, err := backup.Open(w.ctx, slowLister{w.bucket}, keys)
			opened <- err
		}()
		for began := time.Now(); len(opened) == 0; time.Sleep(100 * time.Millisecond) {
			w.Less(time.Since(began), 30*time.Second)
			w.put("k", 1, 10)
		}
		w.NoError(<-opened)
	})
}

type slowLister struct{ kvstore.Bucket }

func (b slowLister) List(ctx context.Context, after string) ([]string, error) {
	time.Sleep(500 * time.Millisecond)
	return b.Bucket.List(ctx, after)
}
