//go:build system || invariants

package overload

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/kvtest"
)

// overflowOnce makes some writes fail, by sending far more than a WAL buffer holds through node 0.
func overflowOnce(c *kvtest.Cluster) {
	var calls tally
	together(60, func(i int) {
		calls.measure(func() error { return plainPut.write(ctx, node(c, 0), fmt.Sprint("spike/", i), value(i, 50_000)) })
	})
	require.NotEmpty(c.T, calls.failures)
}

// The bursts need a tenth of the volumes' throughput and a third of a WAL buffer.
func TestSpikesRefuseNoBurstsBetweenThem(t *testing.T) {
	setup{speed: equalVolumes(8e6)}.run(t, 1, func(c *kvtest.Cluster) {
		var calls tally
		for range 3 {
			overflowOnce(c)
			for range 8 {
				time.Sleep(400 * time.Millisecond)
				together(8, func(i int) {
					calls.measure(func() error { return plainPut.write(ctx, node(c, 0), fmt.Sprint("doc/", i), value(i, 40_000)) })
				})
			}
		}
		require.NoError(c.T, calls.firstFailure())
	})
}

// These callers keep half of a WAL buffer in flight, which is more than the limit after an overflow.
func TestPatientCallersAreNotRefusedLongAfterASpike(t *testing.T) {
	setup{speed: equalVolumes(8e6)}.run(t, 1, func(c *kvtest.Cluster) {
		s := newService(c, plainPut, false)
		s.timeout = time.Minute
		overflowOnce(c)
		s.saturate(60, 10*time.Second)
		before := refusedWrites(c)
		require.NoError(c.T, s.saturate(60, 3*time.Second).firstFailure())
		require.Equal(c.T, before, refusedWrites(c))
	})
}

func TestLoadIsNotRefusedLongAfterASpike(t *testing.T) {
	setup{speed: equalVolumes(8e6)}.run(t, 1, func(c *kvtest.Cluster) {
		overflowOnce(c)
		l := load{workers: 4, batches: 100, keysPerBatch: 16, coordinators: 1}
		var refusedAtFirst int
		together(2, func(i int) {
			if i == 0 {
				c.T.Log(l.run(c))
				return
			}
			time.Sleep(1500 * time.Millisecond)
			refusedAtFirst = refusedWrites(c)
		})
		require.Equal(c.T, refusedAtFirst, refusedWrites(c))
	})
}

// Every write during a short stall succeeds if it is allowed to wait. The long stall overflows only the small WAL buffers.
func TestShortStallsRefuseNothingAfterALongOne(t *testing.T) {
	for name, memory := range map[string]int64{"overflow": 20 << 20, "timeout": 256 << 20} {
		t.Run(name, func(t *testing.T) {
			setup{speed: equalVolumes(1e9), memory: memory}.run(t, 1, func(c *kvtest.Cluster) {
				s := newService(c, plainPut, false)
				s.tries = 1
				var refusedAtFirst int
				calls := beside(5*time.Millisecond, func(int) error { return s.call() }, func() {
					time.Sleep(time.Second)
					stallAllDisks(c, 2*time.Second)
					time.Sleep(time.Second)
					refusedAtFirst = refusedWrites(c)
					for range 5 {
						stallAllDisks(c, 600*time.Millisecond)
						time.Sleep(time.Second)
					}
				})
				require.NotEmpty(c.T, calls.failures)
				require.Equal(c.T, refusedAtFirst, refusedWrites(c))
			})
		})
	}
}

// stallAllDisks delays the next sync of each disk by d, and returns when the stall ends.
func stallAllDisks(c *kvtest.Cluster, d time.Duration) {
	slowAllDisks(c, d)
	time.Sleep(d / 2)
	slowAllDisks(c, 0)
	time.Sleep(d / 2)
}
