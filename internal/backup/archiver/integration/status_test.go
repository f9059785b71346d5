//go:build system || invariants

package integration_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/backup"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/kvtest"
)

// A barredBucket refuses the puts of one node while the others' arrive.
type barredBucket struct {
	kvstore.Bucket
	isBarred *atomic.Bool
}

func (b barredBucket) Put(ctx context.Context, name string, data []byte) error {
	if b.isBarred.Load() {
		return context.DeadlineExceeded
	}
	return b.Bucket.Put(ctx, name, data)
}

// bar has the puts of a node fail from its next start on, until admit is called.
func (w *world) bar(node int) (admit func()) {
	isBarred := new(atomic.Bool)
	isBarred.Store(true)
	w.configure = func(i int, o *kvstore.Options) {
		if i == node {
			o.Archive = &kvstore.Archive{Bucket: barredBucket{w.bucket, isBarred}, Keys: keys}
		}
	}
	return func() { isBarred.Store(false) }
}

// keepsItsPromise wants the bucket of this moment to have the present keys at the time that the status names.
func (w *world) keepsItsPromise() {
	promised := w.status().RestorableUntil
	a, err := backup.Open(w.ctx, w.bucket.Clone(), keys)
	w.NoError(err)
	time.Sleep(time.Until(promised))
	w.holds(a.At(promised), w.model)
}

// endRoundOnlyAt does what a round does whose last message reaches one owner. All owners must have all writes.
func (w *world) endRoundOnlyAt(node int) {
	s := probe.Store(w.Node(node).DB())
	place, stamp := s.Place(), s.Clock.Last()
	for _, n := range w.Running() {
		_, err := probe.Store(n.DB()).Horizons.AdvanceClosedTimestamp(place.Owned, stamp)
		w.NoError(err)
	}
	w.NoError(s.Horizons.AdvanceHorizon(place.Owned, stamp, s.EpochAndLossCount(place.Number), nil))
}

// The tails of each owner begin after both horizons, so each counts only for the base that it has made itself.
func TestOwnersThatCountForDifferentBasesDoNotAddUp(t *testing.T) {
	inWorld(t, func(w *world) {
		later := w.archive
		w.archive = nil
		w.found(0, 1, 2)
		w.put("k", 20, 10)
		w.Settle()
		w.endRoundOnlyAt(1)
		w.Retire(2)
		w.Stop(0)
		w.Stop(1)
		time.Sleep(time.Second)
		w.archive = later
		admit := w.bar(1)
		w.Restart(0)
		w.Restart(1)
		w.await("base", time.Minute, func() bool { return len(w.names("-base-")) == 1 })
		first := w.names("-base-")

		admit()
		w.archived(15 * time.Second)
		w.NotEqual(first, w.names("-base-"), "the higher horizon calls for another base")
		w.keepsItsPromise()
	})
}

func TestAnIdleMemberThatWasOutOfReachIsAskedAgain(t *testing.T) {
	inWorld(t, func(w *world) {
		w.found(0, 1, 2)
		w.put("k", 20, 10)
		w.archived(3 * time.Second)
		w.Retire(2)
		w.Crash(1)
		admit := w.bar(1)
		w.Restart(1)
		time.Sleep(5 * time.Minute)

		w.Partition([]int{1})
		admit()
		w.await("patch", time.Minute, func() bool { return len(w.names("-patch-")) > 0 })
		time.Sleep(5 * time.Second)
		w.Heal()
		w.archived(20 * time.Second)
		w.keepsItsPromise()
	})
}

// TiKV 14099: a leader that was cut off went on vouching for a log that lacked the others' writes. TiKV 13637: the
// log stood still while one node was cut off.
func TestANodeThatIsCutOffNeitherCountsNorHoldsUp(t *testing.T) {
	inWorld(t, func(w *world) {
		w.found(0, 1, 2)
		w.archived(3 * time.Second)
		time.Sleep(time.Minute)
		w.Partition([]int{0})
		cutOff := w.now()
		_, err := w.Node(1).DB().Put(w.ctx, "k", nil)
		w.NoError(err)
		written := w.now()
		w.await("archive of the write", 5*time.Second, func() bool {
			s, err := w.Node(1).DB().Status(w.ctx)
			return err == nil && s.Archive.RestorableUntil.After(written.at)
		})
		w.False(w.status().RestorableUntil.After(cutOff.at))
		w.holds(w.open().At(written.at), map[string]string{"k": ""})
	})
}

func TestAnIdleTimeIsNoLongerRestorableAfterACrash(t *testing.T) {
	inWorld(t, func(w *world) {
		w.found(0, 1, 2)
		w.put("k", 10, 10)
		time.Sleep(time.Minute)
		w.Less(w.status().Behind, time.Second)
		tails := len(w.names("-tail-"))
		w.Crash(1)
		w.Crash(2)
		w.bucket.SetFaults(kvtest.BucketFaults{Delay: time.Second})
		w.Restart(1)
		w.Restart(2)
		w.await("tails of new streams", time.Minute, func() bool { return len(w.names("-tail-")) >= tails+2 })
		w.keepsItsPromise()
	})
}
