package run

import (
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestIdleMeter(t *testing.T) {
	for _, c := range []struct {
		name                    string
		cores, used, idle, want float64
	}{
		{"alone on the machine", 64, 4, 60, 60},
		{"beside other processes", 2, 0.5, 0.25, 0.25},
		{"in a container on a large machine", 2, 1.5, 60, 0.5},
		{"beyond its limit", 2, 3, 60, 0},
		{"the machine does not tell", 2, 0.5, 0, 1.5},
		{"nothing is known", 2, 0, 0, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			began, looks := time.Now(), 0
			m := newIdleMeter(func() cpuSample {
				looks++
				passed := float64(time.Since(began))
				return cpuSample{at: time.Now(), cores: c.cores, used: time.Duration(c.used * passed), idle: time.Duration(c.idle * passed)}
			})
			cores, idle := m.Read()
			require.Zero(t, idle, "%s: before it has measured", c.name)
			for range 1000 {
				time.Sleep(idleSampleInterval / 10)
				cores, idle = m.Read()
			}
			require.Equal(t, c.cores, cores, c.name)
			require.InDelta(t, c.want, idle, 0.001, c.name)
			require.Equal(t, 101, looks, c.name)
		})
	}
}

func TestCoreDelay(t *testing.T) {
	require.Eventually(t, func() bool {
		count, total := readSchedulerLatency()
		return count > 0 && total > 0
	}, time.Minute, time.Millisecond)

	synctest.Test(t, func(t *testing.T) {
		var s cpuSample
		m := newIdleMeter(func() cpuSample {
			s.at = time.Now()
			return s
		})
		for _, delay := range []time.Duration{time.Millisecond, 0} {
			s.wakeups += 10
			s.waited += 10 * delay
			time.Sleep(idleSmoothingTime)
			m.Read()
			require.Equal(t, delay, m.SchedulingDelay())
		}
	})
}

func statFiles(status, stat string) fstest.MapFS {
	return fstest.MapFS{"proc/self/status": {Data: []byte(status)}, "proc/stat": {Data: []byte(stat)}}
}

const threeCores = "cpu  9 9 9 700 70 0\ncpu0 3 3 3 100 10 0\ncpu1 3 3 3 200 20 0\ncpu2 3 3 3 400 40 0\nintr 1 2 3 4 5 6\n"

func TestIdleTime(t *testing.T) {
	require.Equal(t, 7700*time.Millisecond, idleTime(statFiles("Name: x\nCpus_allowed:\tff,ffffffff\n", threeCores)))
	require.Equal(t, 5500*time.Millisecond, idleTime(statFiles("Name: x\nCpus_allowed:\t5\n", threeCores)))
	require.Zero(t, idleTime(fstest.MapFS{}))
}

// FuzzIdleTime: no text of the system makes it panic.
func FuzzIdleTime(f *testing.F) {
	f.Add("Name: x\nCpus_allowed:\t5\n", threeCores)
	f.Add("Name: x\nCpus_allowed:\t-1\n", "cpu\ncpu-1 1 2 3 4 5\ncpu0 1\n")
	f.Fuzz(func(_ *testing.T, status, stat string) { idleTime(statFiles(status, stat)) })
}
