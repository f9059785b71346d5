package run

import (
	"io/fs"
	"runtime/metrics"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// idleSampleInterval is the minimum time between an IdleMeter's samples.
	idleSampleInterval = 200 * time.Millisecond
	// idleSmoothingTime is the time constant of the moving average of idle cores. Linux counts CPU time in coarse
	// ticks, so unsmoothed samples would make the rate of background work oscillate.
	idleSmoothingTime = time.Second
	// statTick is the unit of /proc/stat on all architectures.
	statTick = 10 * time.Millisecond
)

// An IdleMeter estimates how many of the process's cores have recently been idle. It takes samples only when Read
// is called. It is safe for concurrent use, and callers never block each other.
type IdleMeter struct {
	sample   func() cpuSample
	sampling sync.Mutex
	last     atomic.Pointer[cpuSample]
}

// A cpuSample is one reading of the CPU time counters.
type cpuSample struct {
	at    time.Time
	cores float64
	// used is the process's CPU time, and idle is the time in which its cores had no work from any process. Each is
	// 0 if the system does not report it.
	used, idle time.Duration
	// idleCores is the moving average of the number of idle cores.
	idleCores float64
	// wakeups is the number of goroutine wakeups that the Go runtime has sampled.
	wakeups uint64
	// waited is the total scheduling latency of the sampled goroutine wakeups. coreDelay is the moving average of
	// the latency per wakeup.
	waited, coreDelay time.Duration
}

// NewIdleMeter returns a meter that measures from now on.
func NewIdleMeter() *IdleMeter {
	return newIdleMeter(func() cpuSample {
		used, _ := CPUTime()
		s := cpuSample{at: time.Now(), cores: AvailableCores(), used: used, idle: idleTime(systemFiles)}
		s.wakeups, s.waited = readSchedulerLatency()
		return s
	})
}

func newIdleMeter(sample func() cpuSample) *IdleMeter {
	m := &IdleMeter{sample: sample}
	m.last.Store(new(sample()))
	return m
}

// Read returns the number of cores available to the process, and how many of them are idle.
func (m *IdleMeter) Read() (cores, idle float64) {
	if m.sampling.TryLock() {
		if last := m.last.Load(); time.Since(last.at) >= idleSampleInterval {
			m.last.Store(last.computeMovingAveragesFor(m.sample()))
		}
		m.sampling.Unlock()
	}
	last := m.last.Load()
	return last.cores, last.idleCores
}

// SchedulingDelay returns how long runnable goroutines have recently waited for a core, as of the last call of Read. Work
// that comes in bursts causes such waits even if cores are idle on average.
func (m *IdleMeter) SchedulingDelay() time.Duration { return m.last.Load().coreDelay }

// computeMovingAveragesFor fills in the moving averages of a new sample and returns it. The receiver is the previous
// sample.
//
// The number of idle cores is the lower of two measurements: the unused part of this process's CPU quota, and the
// cores that no process was using.
func (c *cpuSample) computeMovingAveragesFor(next cpuSample) *cpuSample {
	passed := float64(next.at.Sub(c.at))
	idle := 0.0
	if next.used > 0 {
		idle = next.cores - float64(next.used-c.used)/passed
	}
	if next.idle > 0 {
		idle = min(idle, float64(next.idle-c.idle)/passed)
	}
	weight := min(passed/float64(idleSmoothingTime), 1)
	next.idleCores = c.idleCores + (max(idle, 0)-c.idleCores)*weight
	delay := (next.waited - c.waited) / time.Duration(max(next.wakeups-c.wakeups, 1))
	next.coreDelay = c.coreDelay + time.Duration(float64(delay-c.coreDelay)*weight)
	return &next
}

// readSchedulerLatency returns the number of samples in the Go runtime's scheduling latency histogram, and their total
// latency.
func readSchedulerLatency() (count uint64, total time.Duration) {
	sample := []metrics.Sample{{Name: "/sched/latencies:seconds"}}
	metrics.Read(sample)
	if sample[0].Value.Kind() != metrics.KindFloat64Histogram {
		return 0, 0
	}
	h := sample[0].Value.Float64Histogram()
	for i, n := range h.Counts {
		count += n
		// The first bucket has no lower bound.
		total += time.Duration(n) * time.Duration(max(h.Buckets[i], 0)*float64(time.Second))
	}
	return count, total
}

// idleTime returns the total idle time of the cores that the process may run on, from /proc/stat under root.
func idleTime(root fs.FS) (idle time.Duration) {
	// Time spent waiting for I/O counts as idle too.
	const idleField, waitField = 4, 5
	bound := cpuAffinityMask(root)
	for line := range strings.Lines(readText(root, "proc/stat")) {
		if !strings.HasPrefix(line, "cpu") {
			break
		}
		fields := strings.Fields(line)
		// The first line, "cpu", is the total of all cores. It fails to parse and is skipped.
		core, err := strconv.ParseUint(strings.TrimPrefix(fields[0], "cpu"), 10, 16)
		if err != nil || len(fields) <= waitField || bound.Bit(int(core)) == 0 {
			continue
		}
		for _, field := range fields[idleField : waitField+1] {
			ticks, _ := strconv.ParseInt(field, 10, 64)
			idle += time.Duration(ticks) * statTick
		}
	}
	return idle
}
