package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"runtime"
	"runtime/pprof"
	"slices"
	"sync/atomic"
	"time"

	"example.com/kvstore/bench/internal/meter"
)

// jobVariable is the environment variable that makes this program run as a child process. Its value is a job in
// JSON.
const jobVariable = "KVSTORE_BENCH_JOB"

// A job is the task of one child process: to open a store and either load a data set or run a workload.
type job struct {
	Engine string
	Dir    string
	Load   bool
	// Write makes the process write continuously until it is killed.
	Write    bool
	Workload workload
	Verify   bool
	Profile  string // file for a CPU profile
	Seed     uint64
	Quiet    time.Duration

	CacheBytes, MemtableBytes int64
}

// A result holds the measurements of one engine on one workload in one round.
type result struct {
	Round        int     `json:"round"`
	Workload     string  `json:"workload"`
	Engine       string  `json:"engine"`
	Error        string  `json:"error,omitempty"`
	Seconds      float64 `json:"seconds"`
	Ops          uint64  `json:"ops"`
	OpsPerSecond float64 `json:"ops_per_second"`
	P50          float64 `json:"p50_us"`
	P99          float64 `json:"p99_us"`
	P999         float64 `json:"p999_us"`
	Longest      float64 `json:"longest_us"`
	// CPU covers the whole process, including background work and garbage collection.
	CPU         float64   `json:"cpu_us_per_op"`
	Allocs      float64   `json:"allocs_per_op"`
	DeviceReads float64   `json:"device_read_bytes_per_op"`
	Reads       float64   `json:"reads_per_op,omitempty"` // read system calls
	Shape       treeShape `json:"shape,omitzero"`

	// Drained, DrainCPU and WriteAmp include the background work that remains after the load. They are set only for
	// workloads that wait for that work.
	Drained  float64 `json:"drained_ops_per_second,omitempty"`
	DrainCPU float64 `json:"drained_cpu_us_per_op,omitempty"`
	// WriteAmp is the number of bytes written to the device per byte of keys and values.
	WriteAmp float64 `json:"write_amplification,omitempty"`

	// Space is the final disk usage per byte of live keys and values. Tables is the same ratio for table files
	// only, and TablesWorst is its highest sample.
	Space       float64 `json:"space_amplification"`
	Tables      float64 `json:"table_space"`
	TablesWorst float64 `json:"table_space_worst"`

	// PeakRSS is the peak resident memory, including mapped files, minus the peak before the store was opened.
	PeakRSS float64 `json:"peak_rss_bytes"`
	// AnonymousRSS is the highest sample of resident memory, excluding mapped files.
	AnonymousRSS float64 `json:"anonymous_rss_bytes"`
	// MemoryBudget is the engine's own limit on its total memory, if it has one.
	MemoryBudget float64 `json:"memory_budget_bytes,omitempty"`

	OpenSeconds  float64 `json:"open_seconds"`
	CloseSeconds float64 `json:"close_seconds"`
	// Capped is set if a fill hit its time limit before it had written all keys.
	Capped bool `json:"capped,omitempty"`
	// Samples holds the operations per second in each half second.
	Samples []float64 `json:"samples,omitempty"`
	// Steadiness is the lowest throughput sample divided by the median sample.
	Steadiness float64 `json:"steadiness,omitempty"`
}

// budgetFractionUsed returns the peak memory as a fraction of the memory budget, or 0 if the engine has no budget.
func (r result) budgetFractionUsed() float64 {
	if r.MemoryBudget == 0 {
		return 0
	}
	return r.PeakRSS / r.MemoryBudget
}

// runAsChild runs the job in jobVariable, if that is set, and reports whether it did.
func runAsChild() bool {
	text := os.Getenv(jobVariable)
	if text == "" {
		return false
	}
	var j job
	err := json.Unmarshal([]byte(text), &j)
	if err == nil {
		var r result
		if r, err = j.run(); err == nil {
			err = json.NewEncoder(os.Stdout).Encode(r)
		}
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	return true
}

func (j job) run() (result, error) {
	p, err := engineNamed(j.Engine)
	if err != nil {
		return result{}, err
	}
	if err := os.MkdirAll(j.Dir, 0o755); err != nil {
		return result{}, err
	}
	switch {
	case j.Load && j.Workload.Large:
		return result{}, j.grow(p)
	case j.Load:
		return result{}, j.load(p)
	case j.Write:
		return result{}, j.writeUntilKilled(p)
	case j.Workload.Reopen:
		return j.measureReopen(p)
	}
	return j.measure(p)
}

func (j job) open(p engineSpec) (engine, error) {
	w := j.Workload
	c := config{dir: j.Dir, synced: w.Synced, cacheBytes: j.CacheBytes, memtableBytes: j.MemtableBytes,
		memoryBytes: w.MemoryBytes}
	if w.FewFiles {
		tables, err := countTables(j.Dir)
		if err != nil {
			return nil, err
		}
		c.openFiles = max(tables/10, 1)
	}
	return p.open(c)
}

// load writes a data set and waits until the engine's background work has finished.
func (j job) load(p engineSpec) error {
	e, err := j.open(p)
	if err != nil {
		return err
	}
	w := j.Workload
	_, err = drive(e, workload{Fill: true, ValueBytes: w.ValueBytes, JSON: w.JSON, Callers: w.Callers, Ops: w.Keys}, driveOptions{})
	if err == nil {
		_, err = j.drain(e, func() uint64 { n, _ := diskBytes(j.Dir, nil); return n })
	}
	return errors.Join(err, e.close())
}

func (j job) measure(p engineSpec) (r result, err error) {
	w := j.Workload
	r = result{Workload: w.Name, Engine: j.Engine}
	d := driveOptions{seed: j.Seed, verify: j.Verify}
	if w.Draw == "zipf" || w.Draw == "latest" {
		d.zipf = newZipf(w.Keys)
	}
	if !w.Cold {
		if err := warmPageCache(j.Dir); err != nil {
			return r, err
		}
	}
	runtime.GC()
	base := meter.Self.Peak()
	began := time.Now()
	e, err := j.open(p)
	if err != nil {
		return r, err
	}
	defer func() {
		if e != nil {
			err = errors.Join(err, e.close())
		}
	}()
	r.OpenSeconds = time.Since(began).Seconds()
	if w.Warm > 0 {
		warm := w
		warm.Time = w.Warm
		d.seed++
		dry, err := drive(e, warm, d)
		if err != nil {
			return r, err
		}
		d.inserted = dry.inserted
		d.seed++
	}
	if w.Cold {
		// Evict the files after opening, because some engines read a lot of data when they open.
		if err := evictDirFromCache(j.Dir); err != nil {
			return r, err
		}
	}
	if j.Profile != "" {
		f, err := os.Create(j.Profile)
		if err != nil {
			return r, err
		}
		defer f.Close()
		if err := pprof.StartCPUProfile(f); err != nil {
			return r, err
		}
		defer pprof.StopCPUProfile()
	}

	s := newSampler(j.Dir, p.logSuffixes)
	d.done = make([]paddedCounter, w.Callers)
	s.start(d.done)
	before := readCounters()
	n, err := drive(e, w, d)
	after := readCounters()
	s.stop()
	if err != nil {
		return r, err
	}
	ops := float64(max(n.tally.Count(), 1))
	r.Ops = n.tally.Count()
	r.Seconds = n.took.Seconds()
	r.OpsPerSecond = ops / r.Seconds
	r.P50 = n.tally.Micros(0.50)
	r.P99 = n.tally.Micros(0.99)
	r.P999 = n.tally.Micros(0.999)
	r.Longest = n.tally.Micros(1)
	r.CPU = micros(after.cpu-before.cpu) / ops
	r.Allocs = float64(after.mallocs-before.mallocs) / ops
	r.DeviceReads = float64(after.read-before.read) / ops
	r.Reads = float64(after.reads-before.reads) / ops
	r.Capped = w.Fill && w.Ops > 0 && r.Ops < w.Ops
	if w.Samples && len(s.rates) > 0 {
		r.Samples = s.rates
		r.Steadiness = slices.Min(r.Samples) / max(meter.Median(r.Samples), 1)
	}
	if w.Drain {
		took, err := j.drain(e, s.sampleDisk)
		if err != nil {
			return r, err
		}
		end := readCounters()
		r.Drained = ops / (n.took + took).Seconds()
		r.DrainCPU = micros(end.cpu-before.cpu) / ops
		r.WriteAmp = float64(end.written-before.written) / float64(max(n.userBytes, 1))
	}
	live := w.Keys
	for _, i := range n.inserted {
		live += i
	}
	if w.Fill {
		live = r.Ops
	}
	liveBytes := float64(max(live, 1)) * float64(keyBytes+w.ValueBytes)
	all, tables := diskBytes(j.Dir, p.logSuffixes)
	s.updatePeaks(tables)
	r.Space = float64(all) / liveBytes
	r.Tables = float64(tables) / liveBytes
	r.TablesWorst = float64(s.peakTableBytes) / liveBytes
	peak := meter.Self.Peak()
	r.PeakRSS = float64(peak) - float64(base)
	r.AnonymousRSS = float64(s.peakAnonymousBytes)
	if s, ok := e.(shapeReporter); ok && w.Large {
		r.Shape = s.shape()
	}
	if b, ok := e.(memoryBudgeter); ok {
		r.MemoryBudget = float64(b.memoryBudget())
	}

	began = time.Now()
	err = e.close()
	e = nil
	r.CloseSeconds = time.Since(began).Seconds()
	if err == nil && j.Verify {
		err = j.verify(p, n)
	}
	return r, err
}

// verify reopens the store and checks the value of every key that was written.
func (j job) verify(p engineSpec, n driveResult) (err error) {
	e, err := j.open(p)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, e.close()) }()
	w := j.Workload
	v := verifier{e: e, w: w}
	for i := range max(w.Keys, n.filled) {
		// Either w.Keys or n.filled is 0, depending on whether the workload is a fill.
		if err := v.check(i); err != nil {
			return err
		}
	}
	s := keyspace{keys: w.Keys, callers: uint64(w.Callers)}
	for c, inserted := range n.inserted {
		s.caller = uint64(c)
		for i := range inserted {
			if err := v.check(s.insertedKeyNumber(i)); err != nil {
				return err
			}
		}
	}
	return nil
}

// maxDrain is the longest time to wait for background work to finish.
const maxDrain = 10 * time.Minute

// drain flushes the engine, waits until the process is idle, and returns the time until its last activity. It
// observes CPU time and disk writes, so that all engines are judged alike. It also waits for pending file
// deletions, but does not count them as activity.
func (j job) drain(e engine, disk func() uint64) (time.Duration, error) {
	began := time.Now()
	if err := e.flush(); err != nil {
		return 0, err
	}
	const (
		polls = 5
		// The process is busy if it uses more than busyShare of one CPU, or writes more than busyBytes between two
		// polls.
		busyShare = 0.10
		busyBytes = 256 << 10
		// pollCost is the most CPU time that a poll itself takes on a slow machine.
		pollCost = float64(3 * time.Millisecond)
	)
	poll := j.Quiet / polls
	busy := time.Now()
	changed := time.Now()
	cpu := meter.Self.CPU()
	size := disk()
	written := meter.Self.DeviceWritten()
	for time.Since(changed) < j.Quiet {
		if time.Since(began) > maxDrain {
			return 0, fmt.Errorf("the background work did not end within %v", maxDrain)
		}
		time.Sleep(poll)
		now := time.Now()
		nowSize := disk()
		nowWritten := meter.Self.DeviceWritten()
		nowCPU := meter.Self.CPU()
		if float64(nowCPU-cpu) > max(busyShare*float64(poll), pollCost) || nowWritten-written > busyBytes {
			busy = now
			changed = now
		}
		if nowSize != size {
			changed = now
		}
		cpu = nowCPU
		size = nowSize
		written = nowWritten
	}
	return busy.Sub(began), nil
}

// counters is a snapshot of the process's cumulative resource usage.
type counters struct {
	cpu           time.Duration
	mallocs       uint64
	reads         uint64 // read system calls
	read, written uint64
}

func readCounters() counters {
	c := counters{cpu: meter.Self.CPU(), mallocs: meter.Mallocs(), reads: meter.Self.ReadCalls()}
	c.read = meter.Self.DeviceRead()
	c.written = meter.Self.DeviceWritten()
	return c
}

// A paddedCounter is an atomic counter that fills a cache line, to avoid false sharing.
type paddedCounter struct {
	atomic.Uint64
	_ [56]byte
}

func micros(d time.Duration) float64 { return float64(d) / 1e3 }
