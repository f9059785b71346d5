package repair

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/store"
)

func TestScanMakesUpForOversleeping(t *testing.T) {
	const steps, step = 10, time.Millisecond
	for overslept, saved := range map[time.Duration]time.Duration{0: 0, 3 * step: 3 * step, time.Hour: maxOversleepCredit} {
		synctest.Test(t, func(t *testing.T) {
			r := &Repair{life: new(run.Lifecycle), store: new(store.Store)}
			r.life.MaxRequest = time.Minute
			r.store.Throttle.Init(nil)
			reads := uint64(0)
			r.store.Throttle.SetReadCounter(func() uint64 {
				reads += 1000
				return reads
			})
			time.Sleep(time.Second)

			// A recovery on a busy node pauses for as long as it works.
			c := replicaComparison{repair: r, cutoff: recoveryCutoff}
			began := time.Now()
			var timer throttlePauseTimer
			timer.recordPauseEnd(began, began.Add(-overslept))
			for range steps {
				time.Sleep(step)
				require.NoError(t, c.yieldToClients(t.Context(), &timer))
			}
			require.Equal(t, 2*steps*step-saved, time.Since(began))
		})
	}
}
