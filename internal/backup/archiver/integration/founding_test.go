//go:build system || invariants

package integration_test

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

const awaitsArchive = "waits for a listing of its archive"

var slowAndAway = map[string]kvtest.BucketFaults{"slow": {Delay: 8 * time.Second}, "away": {Away: true}}

func TestNoSecondClusterFormsWhileTheArchiveIsUnknown(t *testing.T) {
	for name, faults := range slowAndAway {
		for way, configure := range map[string]func(int, *kvstore.Options){
			"expect":    nil,
			"bootstrap": func(i int, o *kvstore.Options) { o.Expect, o.Bootstrap = 0, i == 3 },
			"alone":     func(_ int, o *kvstore.Options) { o.Expect, o.Seeds = 0, nil },
		} {
			t.Run(name+"/"+way, func(t *testing.T) {
				inWorld(t, func(w *world) {
					w.found(0, 1, 2)
					w.put("key", 1, 10)
					w.archived(5 * time.Second)
					w.bucket.SetFaults(faults)
					w.configure = configure
					w.start(3)
					w.ErrorContains(w.whyNotReady(3), awaitsArchive)
					w.bucket.SetFaults(kvtest.BucketFaults{})
					w.ErrorIs(w.whyNotReady(3), kvstore.ErrIncompatible)
				})
			})
		}
	}
}

func TestNewClusterFormsWhenItsArchiveAnswers(t *testing.T) {
	inWorld(t, func(w *world) {
		w.bucket.SetFaults(kvtest.BucketFaults{Away: true})
		w.start(0, 1, 2)
		time.Sleep(time.Minute)
		w.ErrorContains(w.whyNotReady(0), awaitsArchive)
		w.bucket.SetFaults(kvtest.BucketFaults{})
		w.NoError(w.whyNotReady(0))
		w.Settle()
		w.put("key", 1, 10)
		w.archived(5 * time.Second)

		// Neither the members nor a node that joins them need the bucket.
		w.bucket.SetFaults(kvtest.BucketFaults{Away: true})
		for i := range 3 {
			w.Crash(i)
		}
		w.start(0, 1, 2)
		w.Restart(3)
		for i := range 4 {
			w.NoError(w.whyNotReady(i))
		}
		w.holds(w.db(), w.model)
		w.bucket.SetFaults(kvtest.BucketFaults{})
	})
}

func TestLoneNodeWaitsForItsArchiveInReady(t *testing.T) {
	for name, faults := range slowAndAway {
		for _, isBack := range []bool{false, true} {
			t.Run(fmt.Sprint(name, "/", isBack), func(t *testing.T) {
				inWorld(t, func(w *world) {
					w.bucket.SetFaults(faults)
					var log strings.Builder
					began := time.Now()
					db, err := kvstore.Open("", &kvstore.Options{Archive: w.archive, Partitions: 16, MemoryBytes: 1 << 20,
						Logger: slog.New(slog.NewTextHandler(&log, nil))})
					w.NoError(err)
					defer db.Close()
					w.LessOrEqual(time.Since(began), 2*time.Second)

					ctx, cancel := context.WithTimeout(w.ctx, time.Second)
					defer cancel()
					w.ErrorContains(db.Ready(ctx), awaitsArchive)
					w.ErrorContains(db.Health(w.ctx), awaitsArchive)
					status, err := db.Status(w.ctx)
					w.NoError(err)
					w.Contains(status.String(), awaitsArchive)
					w.NotEmpty(db.Metrics().String())
					if isBack {
						w.bucket.SetFaults(kvtest.BucketFaults{})
						w.NoError(db.Ready(w.ctx))
						_, err = db.Put(w.ctx, "key", []byte("value"))
						w.NoError(err)
					} else {
						_, err = db.Put(w.ctx, "key", nil)
						w.ErrorIs(err, kvstore.ErrNotReady)
					}
					w.NoError(db.Shutdown(w.ctx))
					w.Contains(log.String(), awaitsArchive)
					if isBack {
						w.holds(w.open().At(time.Time{}), map[string]string{"key": "value"})
					}
				})
			})
		}
	}
}
