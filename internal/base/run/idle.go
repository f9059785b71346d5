package run

import (
	"io/fs"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// An IdleMeter looks at most every idleSampleInterval, and follows a change within about idleSmoothingTime. Linux counts
	// in ticks, so single looks are coarse, and work that follows them at once would swing.
	idleSampleInterval, idleSmoothingTime = 200 * time.Millisecond, time.Second
	// statTick is the unit of /proc/stat on all architectures.
	statTick = 10 * time.Millisecond
)

// An IdleMeter tells how many of the process's cores have lately had nothing to do. It looks only when it is
// asked. It is safe for concurrent use, and no caller waits for another.
type IdleMeter struct {
	sample   func() cpuSample
	sampling sync.Mutex
	last     atomic.Pointer[cpuSample]
}

// cpuSample are what one look has found.
type cpuSample struct {
	at    time.Time
	cores float64
	// used is the CPU time of the process, and idle that for which its cores had no work from any process.
	// Each is 0 if the system does not tell it.
	used, idle time.Duration
	idleCores  float64 // smoothed over the looks so far
}

// NewIdleMeter returns a meter that measures from now on.
func NewIdleMeter() *IdleMeter {
	return newIdleMeter(func() cpuSample {
		used, _ := CPUTime()
		return cpuSample{at: Now(), cores: Cores(), used: used, idle: idleTime(systemFiles)}
	})
}

func newIdleMeter(sample func() cpuSample) *IdleMeter {
	m := &IdleMeter{sample: sample}
	m.last.Store(new(sample()))
	return m
}

// Read gives Cores, and how many of them are idle.
func (m *IdleMeter) Read() (cores, idle float64) {
	if m.sampling.TryLock() {
		if last := m.last.Load(); Since(last.at) >= idleSampleInterval {
			m.last.Store(last.estimateIdleCores(m.sample()))
		}
		m.sampling.Unlock()
	}
	last := m.last.Load()
	return last.cores, last.idleCores
}

// estimateIdleCores fills in the idle cores of the next look. They must be free both within the limit of the process
// and on the machine, which other processes use too.
func (c *cpuSample) estimateIdleCores(next cpuSample) *cpuSample {
	passed := float64(next.at.Sub(c.at))
	idle := 0.0
	if next.used > 0 {
		idle = next.cores - float64(next.used-c.used)/passed
	}
	if next.idle > 0 {
		idle = min(idle, float64(next.idle-c.idle)/passed)
	}
	next.idleCores = c.idleCores + (max(idle, 0)-c.idleCores)*min(passed/float64(idleSmoothingTime), 1)
	return &next
}

// idleTime is for how long the cores that the process is bound to have been idle, by the files of Linux in root.
func idleTime(root fs.FS) (idle time.Duration) {
	const idleField, waitField = 4, 5 // a core that waits for a disk is free too
	bound := cpuAffinityMask(root)
	for line := range strings.Lines(readText(root, "proc/stat")) {
		if !strings.HasPrefix(line, "cpu") {
			break
		}
		fields := strings.Fields(line)
		core, err := strconv.ParseUint(strings.TrimPrefix(fields[0], "cpu"), 10, 16) // the first line is the sum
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
