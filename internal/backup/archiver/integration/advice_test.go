//go:build system || invariants

package integration_test

import (
	"context"
	"fmt"
	"io/fs"
	"testing"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/backup"
	"example.com/kvstore/kvtest"
)

// These tests follow the advice about the archive, and want no acknowledged write to be lost by it.

func TestNoRestoreIsAdvisedOfAnArchiveThatLacksTheData(t *testing.T) {
	for name, everArchived := range map[string]bool{"empty": false, "outdated": true} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				w.bucket.SetFaults(kvtest.BucketFaults{Full: !everArchived})
				w.found(0, 1, 2)
				if everArchived {
					w.archived(5 * time.Second)
				}
				w.bucket.SetFaults(kvtest.BucketFaults{Away: true})
				w.put("k", 10, 10)
				time.Sleep(time.Minute)
				w.Retire(1)
				w.Retire(2)
				time.Sleep(35 * time.Second)
				w.Regexp("stop no member before .* otherwise use DB.ForceRecoverWithDataLoss of n1 n2", w.advice())
				_, err := w.db().ForceRecoverWithDataLoss(w.ctx, "n1", "n2")
				w.NoError(err)
				w.holds(w.db(), w.model)
			})
		})
	}
}

// A blindBucket finds no object until some time, but lists them all.
type blindBucket struct {
	kvstore.Bucket
	until time.Time
}

func (b *blindBucket) Get(ctx context.Context, name string, offset int64, length int) ([]byte, error) {
	if time.Now().Before(b.until) {
		return nil, fs.ErrNotExist
	}
	return b.Bucket.Get(ctx, name, offset, length)
}

func TestAnObjectThatIsListedIsAskedForAgain(t *testing.T) {
	inWorld(t, func(w *world) {
		w.found(0)
		w.put("k", 10, 10)
		w.Stop(0)
		blind := &blindBucket{Bucket: w.bucket}
		a, err := backup.Open(w.ctx, blind, keys)
		w.NoError(err)
		blind.until = time.Now().Add(2 * time.Second)
		_, err = a.Check(w.ctx)
		w.NoError(err)

		blind.until = time.Now().Add(time.Hour)
		_, err = a.Check(w.ctx)
		w.ErrorIs(err, kvstore.ErrCorrupt, "an object that stays away is missing")
	})
}

func TestTheAlarmEndsWhenADamagedObjectIsMovedAway(t *testing.T) {
	for name, nodes := range map[string][]int{"others have its writes": {0, 1, 2}, "nobody has": {0}} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				write := func(prefix string) {
					for i := range 4 {
						w.put(fmt.Sprint(prefix, i), 5, 10)
						w.archived(5 * time.Second)
					}
				}
				w.found(nodes...)
				write("before")
				tails := w.names("-tail-")
				write("after")
				stem := w.damage(tails[len(tails)-1])
				_, err := w.open().Check(w.ctx)
				w.ErrorContains(err, stem)

				for _, name := range w.names(stem) {
					w.NoError(w.bucket.Delete(w.ctx, name))
				}
				time.Sleep(2 * time.Minute)
				w.covers()
				_, err = w.open().Check(w.ctx)
				if len(nodes) == 1 {
					w.ErrorContains(err, "are missing")
					return
				}
				w.NoError(err)
				w.Empty(w.advice())
			})
		})
	}
}
