//go:build system || invariants

package integration_test

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/nodetest/probe"
)

// A stallingBucket holds back log segments without reporting an error, as a slow link does.
type stallingBucket struct {
	kvstore.Bucket
	stalls atomic.Bool
}

func (b *stallingBucket) Put(ctx context.Context, name string, data []byte) error {
	for strings.Contains(name, "-tail-") && b.stalls.Load() {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(100 * time.Millisecond):
		}
	}
	return b.Bucket.Put(ctx, name, data)
}

// fillUploadBuffers makes all four nodes drop writes until the bucket stops stalling.
func (w *world) fillUploadBuffers(bucket *stallingBucket) {
	bucket.stalls.Store(true)
	w.put("first", 20, 10)
	time.Sleep(2 * time.Second)
	for i := range 25 {
		w.put(fmt.Sprint("burst", i, "-"), 10, 10_000)
		time.Sleep(10 * time.Millisecond)
	}
	w.delete("old0")
}

// beginRemoval asks the cluster to remove n3, and returns once that is agreed.
func (w *world) beginRemoval() {
	db := w.db()
	before := probe.Store(db).Place().Number
	ctx, cancel := context.WithCancel(w.ctx)
	defer cancel()
	go func() { _ = db.Remove(ctx, "n3") }() // The change continues after the call is cancelled.
	w.await("new epoch", 20*time.Second, func() bool { return probe.Store(db).Place().Number > before })
}

func (w *world) isRebalanced() bool { return probe.Store(w.db()).Place().Settled() }

func (w *world) isMoving() bool { return probe.Store(w.db()).Place().Move != nil }

func (w *world) waitReason() string {
	status, err := w.db().Status(w.ctx)
	w.NoError(err)
	w.NotNil(status.Change)
	return status.Change.Waiting
}

// Each stall is shorter than the timeout of an upload, because a move does not wait for owners whose uploads fail.
func TestAChangeOfOwnersWhileAllBuffersAreFullNeedsNoBase(t *testing.T) {
	for _, test := range []struct {
		name               string
		moveBytesPerSecond int64
		run                func(w *world, bucket *stallingBucket)
	}{
		{"join", 0, func(w *world, bucket *stallingBucket) {
			w.fillUploadBuffers(bucket)
			w.Restart(4)
			time.Sleep(5 * time.Second)
		}},
		{"leave", 0, func(w *world, bucket *stallingBucket) {
			w.fillUploadBuffers(bucket)
			w.beginRemoval()
			time.Sleep(5 * time.Second)
		}},
		{"running move", 100_000, func(w *world, bucket *stallingBucket) {
			w.putSlowly("more", 12)
			w.beginRemoval()
			w.await("move", time.Second, w.isMoving)
			w.fillUploadBuffers(bucket)
			time.Sleep(7 * time.Second)
			w.True(w.isMoving())
			w.Contains(w.waitReason(), "archive")
		}},
		{"urgent move", 100_000, func(w *world, bucket *stallingBucket) {
			w.Crash(3)
			w.fillUploadBuffers(bucket)
			w.beginRemoval()
			w.await("move", time.Second, w.isMoving)
		}},
	} {
		t.Run(test.name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				bucket := &stallingBucket{Bucket: w.bucket}
				w.archive.Bucket = bucket
				w.configure = func(_ int, o *kvstore.Options) { o.MoveBytesPerSecond = test.moveBytesPerSecond }
				w.found(0, 1, 2, 3)
				w.put("old", 50, 10)
				w.archived(3 * time.Second)
				test.run(w, bucket)
				bucket.stalls.Store(false)
				w.await("end of the change", time.Minute, w.isRebalanced)
				w.archived(30 * time.Second)
				w.keepsItsPromise()
				w.Empty(w.names("-base-"))
			})
		})
	}
}

func TestAGapDelaysAJoinForALimitedTime(t *testing.T) {
	inWorld(t, func(w *world) {
		gate := &gatedBucket{Bucket: w.bucket}
		w.archive.Bucket = gate
		w.found(0, 1, 2)
		w.put("old", 5, 10)
		w.Restart(3)
		w.Ready()
		w.await("join without a gap", 3*time.Second, w.isRebalanced)

		gate.delaysBackups.Store(true)
		w.overflow()
		w.Restart(4)
		time.Sleep(10 * time.Second)
		w.False(w.isRebalanced())
		w.Contains(w.waitReason(), "archive")
		time.Sleep(2 * time.Minute)
		w.True(w.isRebalanced())

		gate.delaysBackups.Store(false)
		w.archived(2 * time.Minute)
		w.keepsItsPromise()
	})
}

// A crash leaves a gap in the node's log. The node must be able to close it while the move is waiting for that.
func TestACrashDuringAJoinDelaysItOnlyBriefly(t *testing.T) {
	for name, crashed := range map[string]int{"old owner": 2, "new owner": 3} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				w.configure = func(_ int, o *kvstore.Options) { o.MoveBytesPerSecond = 100_000 }
				w.found(0, 1, 2)
				w.putSlowly("old", 12)
				w.Restart(3)
				w.await("move", 10*time.Second, w.isMoving)
				w.put("during", 20, 10)
				time.Sleep(2 * time.Second)
				w.True(w.isMoving())
				w.Crash(crashed)
				w.Restart(crashed)
				w.await("end of the join", 40*time.Second, w.isRebalanced)
				w.archived(2 * time.Minute)
				w.keepsItsPromise()
			})
		})
	}
}
