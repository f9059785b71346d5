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
	"example.com/kvstore/backup"
	"example.com/kvstore/kvtest"
)

// A gatedBucket keeps gaps open, although it lets log segments through.
type gatedBucket struct {
	kvstore.Bucket
	refusesBackups, delaysBackups, delaysAudits atomic.Bool
}

func (b *gatedBucket) Put(ctx context.Context, name string, data []byte) error {
	if strings.Contains(name, "-patch-") && b.refusesBackups.Load() {
		return context.DeadlineExceeded
	}
	for strings.Contains(name, "-patch-") && b.delaysBackups.Load() && ctx.Err() == nil {
		time.Sleep(100 * time.Millisecond)
	}
	return b.Bucket.Put(ctx, name, data)
}

func (b *gatedBucket) List(ctx context.Context, after string) ([]string, error) {
	for b.delaysAudits.Load() && after != "~" && ctx.Err() == nil { // A listing after "~" only probes the link.
		time.Sleep(100 * time.Millisecond)
	}
	return b.Bucket.List(ctx, after)
}

// overflow makes the upload buffers of all nodes drop about 500 kB of puts, and a delete of the key old0.
func (w *world) overflow() {
	time.Sleep(time.Second) // By then each node has uploaded a log segment.
	w.bucket.SetFaults(kvtest.BucketFaults{Away: true})
	w.put("first", 1, 10)
	time.Sleep(2 * time.Second)
	for i := range 15 {
		w.put(fmt.Sprint("burst", i, "-"), 10, 10_000)
		time.Sleep(10 * time.Millisecond)
	}
	w.delete("old0")
	w.bucket.SetFaults(kvtest.BucketFaults{})
	time.Sleep(4 * time.Second)
}

// putSlowly writes 100 kB in each of the given number of seconds.
func (w *world) putSlowly(prefix string, seconds int) {
	for i := range seconds {
		w.put(fmt.Sprint(prefix, i, "-"), 10, 10_000)
		time.Sleep(time.Second)
	}
}

func (w *world) incrementalBackupBytes() (bytes int) {
	for name, object := range w.bucket.Objects() {
		if strings.Contains(name, "-patch-") || strings.Contains(name, "-part-") {
			bytes += len(object)
		}
	}
	return bytes
}

func TestACrashBesideADeadOwnerUploadsOnlyRecentWrites(t *testing.T) {
	inWorld(t, func(w *world) {
		w.found(0, 1, 2)
		w.Crash(1)
		w.putSlowly("old", 10)
		time.Sleep(15 * time.Second)
		for range 2 {
			w.put("new", 5, 10)
			w.Crash(2)
			w.Restart(2)
			w.Ready()
			w.archived(20 * time.Second)
		}
		w.Less(w.incrementalBackupBytes(), 20_000)
		w.covers()
	})
}

// putLateWrite starts three nodes, and leaves a write on node 0, which is cut off and cannot archive. That write is
// below the log floors of the other nodes.
func (w *world) putLateWrite() {
	w.bar(0)
	w.found(0, 1, 2)
	w.Partition([]int{0})
	_, err := w.db().Put(w.ctx, "late", []byte("x"), kvstore.One)
	w.NoError(err)
	time.Sleep(10 * time.Second)
	_, err = w.Node(1).DB().Put(w.ctx, "newer", []byte("y"))
	w.NoError(err)
	time.Sleep(20 * time.Second)
	w.model = map[string]string{"late": "x", "newer": "y"}
}

func streamOf(objectName string) string { return strings.Split(objectName, "-")[5] }

// Node 2 receives an old write that no other node can archive, and crashes before it has uploaded that write.
func TestALateWriteLowersTheFloorOfACrash(t *testing.T) {
	inWorld(t, func(w *world) {
		w.putLateWrite()
		w.bucket.SetFaults(kvtest.BucketFaults{Away: true})
		w.Heal()
		w.Settle()
		w.Crash(1)
		w.Crash(2)
		w.bucket.SetFaults(kvtest.BucketFaults{})
		w.Restart(1)
		w.Restart(2)
		w.archived(30 * time.Second)
		w.covers()
	})
}

// A late write is archived after the last saved floor, and the horizons pass it. The backups after a crash lack that
// write, so they must not make up for the loss of its log segments.
func TestABackupOfAGapNeedsTheLogUpToThePin(t *testing.T) {
	inWorld(t, func(w *world) {
		w.putLateWrite()
		earlier := w.bucket.Clone()
		w.Heal()
		time.Sleep(2 * time.Minute)
		endedStreams := map[string]bool{}
		for _, name := range w.names("-tail-") {
			endedStreams[streamOf(name)] = true
		}
		w.Crash(1)
		w.Crash(2)
		w.Restart(1)
		w.Restart(2)
		w.archived(30 * time.Second)
		after := w.now()
		w.archived(30 * time.Second)
		w.covers(after)

		for name, object := range w.bucket.Objects() {
			if !endedStreams[streamOf(name)] {
				w.NoError(earlier.Put(w.ctx, name, object))
			}
		}
		damaged, err := backup.Open(w.ctx, earlier, keys)
		w.NoError(err)
		found, err := contents(w.ctx, damaged.At(after.at))
		w.Error(err, "restored %v", found)
	})
}

func TestAnOverflowJustAfterAMoveNeedsNoBase(t *testing.T) {
	inWorld(t, func(w *world) {
		w.found(0, 1, 2, 3)
		w.archived(3 * time.Second)
		w.NoError(w.Node(3).DB().Leave(w.ctx))
		w.overflow()
		w.archived(30 * time.Second)
		w.keepsItsPromise()
		w.Empty(w.names("-base-"))
	})
}

func TestAnOverflowUploadsOnlyTheDroppedWrites(t *testing.T) {
	inWorld(t, func(w *world) {
		gate := &gatedBucket{Bucket: w.bucket}
		gate.refusesBackups.Store(true)
		w.archive.Bucket = gate
		w.found(0, 1, 2)
		w.put("old", 5, 10)
		w.overflow()
		w.put("burst14-", 5, 10) // These puts overwrite dropped ones.
		w.putSlowly("later", 10)
		time.Sleep(time.Minute)
		s, err := w.db().Status(w.ctx)
		w.NoError(err)
		w.Contains(s.Advice, "the archive is falling behind: n0, n1, n2 cannot upload to the bucket")

		gate.refusesBackups.Store(false)
		w.archived(time.Minute)
		w.Empty(w.status().Stall)
		w.Less(w.incrementalBackupBytes(), 3*700_000)
		w.covers(moment{w.check().Gaps[0].Before, w.model})
	})
}

func TestTheStatusExplainsASlowUploadOfAGap(t *testing.T) {
	inWorld(t, func(w *world) {
		gate := &gatedBucket{Bucket: w.bucket}
		gate.delaysBackups.Store(true)
		w.archive.Bucket = gate
		w.found(0, 1, 2)
		w.put("old", 5, 10)
		w.overflow()
		time.Sleep(time.Minute)
		s, err := w.db().Status(w.ctx)
		w.NoError(err)
		w.Contains(s.Advice, "the archive is falling behind: it is catching up from the disks of n0, n1, n2")

		gate.delaysBackups.Store(false)
		w.archived(time.Minute)
		w.Empty(w.status().Stall)
	})
}

// The backup omits the writes of the new stream, so it must not count without that stream's first log segment.
func TestABackupOfAGapNeedsTheLogAfterTheGap(t *testing.T) {
	inWorld(t, func(w *world) {
		w.found(0)
		w.put("old", 5, 10)
		w.archived(3 * time.Second)
		w.overflow()
		after := w.now()
		w.Stop(0)
		w.covers(after)
		stream := streamOf(w.names("-patch-")[0])
		for _, name := range w.names("-tail-") {
			if strings.Contains(name, stream) {
				w.NoError(w.bucket.Delete(w.ctx, name))
				break
			}
		}
		_, err := w.open().At(after.at).Reached(w.ctx)
		w.Error(err)
	})
}

func TestAChangeOfOwnersDuringAGapNeedsNoBase(t *testing.T) {
	for name, change := range map[string]func(w *world){
		"join":      func(w *world) { w.Restart(3) },
		"two joins": func(w *world) { w.Restart(3); w.Restart(4) },
		"lost disk": func(w *world) { w.Retire(2); w.Restart(2) },
		"join and crash": func(w *world) {
			w.Restart(3)
			time.Sleep(10 * time.Second)
			w.Crash(1)
			w.Restart(1)
		},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				gate := &gatedBucket{Bucket: w.bucket}
				w.archive.Bucket = gate
				w.found(0, 1, 2)
				w.put("old", 50, 10)
				w.archived(3 * time.Second)
				gate.delaysAudits.Store(true)
				w.overflow()
				change(w)
				time.Sleep(10 * time.Second)
				gate.delaysAudits.Store(false)
				w.Settle()
				w.archived(30 * time.Second)
				w.keepsItsPromise()
				w.Empty(w.names("-base-"))
			})
		})
	}
}
