package throttle

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/lsm"
)

// The sharded counts lead to the same delay and rate as a walRateLimiter that hears of each write at once.
func TestShardsMatchOneThrottle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		type write struct {
			began time.Time
			batch []lsm.Record
		}
		var th Throttle
		th.Init(nil)
		want := newWALRateLimiter(backgroundRate)
		r := run.NewRand(1, "", 0)
		var running []write
		var progressAt time.Time
		for range 5000 {
			pause := time.Millisecond << r.IntN(4)
			if r.IntN(100) == 0 {
				pause *= 500
			}
			time.Sleep(pause)
			now := time.Now()
			switch step := r.IntN(10); {
			case step == 0:
				require.Equal(t, want.Delay(now), th.RecentWALLatency())
				load := th.currentLoad()
				require.Equal(t, want.Rate(now), load.SpareLogRate)
				require.Equal(t, want.Busy(now), load.HasActiveCallers)
			case step < 4:
				w := write{now, []lsm.Record{{Token: r.Uint64(), Value: make([]byte, r.IntN(20_000))}}}
				running = append(running, w)
				th.RecordWriteStart(now, w.batch)
				want.Rate(now)
				if len(running) == 1 {
					progressAt = now
				}
				want.Observe(0, 0, len(running), progressAt)
			case len(running) > 0:
				i := r.IntN(len(running))
				w := running[i]
				running = slices.Delete(running, i, i+1)
				th.RecordWriteEnd(w.began, w.batch, nil)
				want.Rate(now)
				progressAt = now
				want.Observe(1, now.Sub(w.began), len(running), progressAt)
				want.Wrote(int64(len(w.batch[0].Value)))
			}
			require.LessOrEqual(t, int(th.trackedRecords.Load()), len(running))
		}
	})
}

func TestDelayedWriteCausesNoExtraCollection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var th Throttle
		th.Init(nil)
		th.RecordWriteStart(time.Now(), nil)
		th.RecordWriteStart(time.Now().Add(-time.Second), nil)
		require.Equal(t, statsIntervalNumber(time.Now()), th.collectedIn.Load())
	})
}
