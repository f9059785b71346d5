package throttle

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/load/pace"
	"example.com/kvstore/lsm"
	"example.com/kvstore/vclock"
)

// TestThrottlePauses: background work pauses while there are clients.
func TestThrottlePauses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var th Throttle
		th.Init(nil)
		require.Zero(t, th.PauseDurationAfterWork(pace.Routine, time.Millisecond))
		th.RecordWriteStart(time.Now(), nil)
		th.RecordWriteEnd(time.Now(), nil, nil)
		require.Equal(t, 15*time.Millisecond, th.PauseDurationAfterWork(pace.Routine, time.Millisecond))
		require.NoError(t, run.Pause(t.Context(), time.Minute))
		require.Zero(t, th.PauseDurationAfterWork(pace.Routine, time.Second), "the clients are gone")
	})
}

// TestThrottleFollow: who brings a record that awaits its sync in a slow log is told how that
// ends, once.
func TestThrottleFollow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var th Throttle
		th.Init(nil)
		th.RecordWriteStart(time.Now(), nil)
		batch := []lsm.Record{{Kind: lsm.Value, Max: vclock.Dot{Stamp: 1, Actor: 1}, Newer: vclock.Dot{Stamp: 2, Actor: 1}}}
		var told []error
		done := func(newer vclock.Dot, err error) {
			require.Equal(t, batch[0].Newer, newer)
			told = append(told, err)
		}
		for _, err := range []error{nil, lsm.ErrNoSpace} {
			require.NoError(t, run.Pause(t.Context(), time.Second))
			began := time.Now()
			th.RecordWriteStart(began, batch)
			require.True(t, th.SubscribeToPendingWrite(&batch[0], done))
			th.RecordWriteEnd(began, batch, err)
			require.False(t, th.SubscribeToPendingWrite(&batch[0], done))
		}
		require.Equal(t, []error{nil, lsm.ErrNoSpace}, told)
	})
}

// TestThrottleReads: readers count as clients, unless they are few.
func TestThrottleReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var th Throttle
		var reads uint64
		th.Init(nil)
		th.SetReadCounter(func() uint64 { return reads })
		for _, n := range []uint64{0, busyReadsPerSecond, busyReadsPerSecond - 1} {
			reads += n
			require.NoError(t, run.Pause(t.Context(), time.Second))
			require.Equal(t, n == busyReadsPerSecond, th.IsBusyWithClients(), "%d reads in a second", n)
		}
	})
}

// TestStepsReachTheirRateOnASlowLog: a job that has yielded to callers still gets its lowest rate, although each
// of its steps waits for seconds.
func TestStepsReachTheirRateOnASlowLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const full, slowWrite = 256 << 10, 2 * time.Second
		var th Throttle
		th.Init(nil)
		write := func(times int, takes time.Duration) {
			for range times {
				began := time.Now()
				th.RecordWriteStart(began, nil)
				require.NoError(t, run.Pause(t.Context(), takes))
				th.RecordWriteEnd(began, nil, nil)
			}
		}
		write(100, time.Millisecond)
		write(15, slowWrite)
		rate := th.AllowedPace(pace.CatchUp).LogRate
		require.Less(t, rate, int64(full/2), "the job has yielded")
		require.GreaterOrEqual(t, int64(th.MaxWALBatchBytes(pace.CatchUp, full)), rate)
	})
}

func TestThrottleMeasuresDiskReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var th Throttle
		th.Init(nil)
		for range 5 * averagedReads {
			permit, _ := th.Reads.AcquirePermit(time.Now(), run.Forever)
			time.Sleep(8 * time.Millisecond)
			th.Reads.ReleasePermit(permit)
		}
		require.InEpsilon(t, 8*time.Millisecond, th.currentLoad().ReadDelay, 0.02)
		time.Sleep(2 * readDelayLifetime)
		require.Zero(t, th.currentLoad().ReadDelay, "the readers are gone")
		th.Reads.AcquirePermit(time.Now(), run.Forever)
		time.Sleep(time.Minute)
		require.Equal(t, time.Minute, th.currentLoad().ReadDelay, "a read hangs")
	})
}

func TestHousekeepingPausesDuringOtherJobs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var th Throttle
		th.Init(nil)
		roundPauses := func() bool {
			th.RecordWriteStart(time.Now(), nil)
			th.RecordWriteEnd(time.Now(), nil, nil)
			th.RecordBacklogAge(pace.Round, time.Minute)
			return th.PauseDurationAfterWork(pace.Round, time.Millisecond) > 0
		}
		require.False(t, roundPauses())
		for job, endsWithin := range map[pace.JobKind]time.Duration{pace.Recover: time.Second, pace.Archive: time.Second / 10} {
			time.Sleep(th.PauseDurationAfterWork(job, 2*time.Second))
			require.True(t, roundPauses(), "job %d is running", job)
			time.Sleep(endsWithin)
			require.False(t, th.currentLoad().HasPriorityWork, "job %d has ended", job)
			if job == pace.Recover {
				require.True(t, roundPauses(), "the cooldown lasts twice as long as the recovery")
				time.Sleep(4*time.Second - endsWithin)
			}
			require.False(t, roundPauses(), "job %d has ended", job)
		}
	})
}
