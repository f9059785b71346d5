package main

import (
	"time"

	"example.com/kvstore/bench/internal/meter"
)

// sampleEvery is the interval between throughput samples.
const sampleEvery = 500 * time.Millisecond

// A sampler records throughput, disk usage and memory every half second during a measurement. Its fields may be
// read after stop has returned.
type sampler struct {
	dir                string
	logSuffixes        []string
	rates              []float64 // ops/s of each full half second
	peakTableBytes     uint64
	peakAnonymousBytes uint64
	done               []paddedCounter
	quit               chan struct{} // closed by stop
	ended              chan struct{} // closed by the loop
}

func newSampler(dir string, logs []string) *sampler {
	return &sampler{dir: dir, logSuffixes: logs, quit: make(chan struct{}), ended: make(chan struct{})}
}

// start begins sampling. done holds the callers' operation counters.
func (s *sampler) start(done []paddedCounter) {
	s.done = done
	go s.loop()
}

func (s *sampler) loop() {
	defer close(s.ended)
	tick := time.NewTicker(sampleEvery)
	defer tick.Stop()
	var last uint64
	for at := time.Now(); ; {
		select {
		case <-s.quit:
			return
		case <-tick.C:
		}
		var ops uint64
		for i := range s.done {
			ops += s.done[i].Load()
		}
		now := time.Now()
		s.rates = append(s.rates, float64(ops-last)/now.Sub(at).Seconds())
		last = ops
		at = now
		s.sampleDisk()
	}
}

func (s *sampler) stop() {
	close(s.quit)
	<-s.ended
	s.sampleDisk()
}

// sampleDisk updates the peak table size and peak memory, and returns the store's total disk usage.
func (s *sampler) sampleDisk() uint64 {
	all, tables := diskBytes(s.dir, s.logSuffixes)
	s.updatePeaks(tables)
	return all
}

func (s *sampler) updatePeaks(tables uint64) {
	s.peakTableBytes = max(s.peakTableBytes, tables)
	anonymous := meter.Self.Anonymous()
	s.peakAnonymousBytes = max(s.peakAnonymousBytes, anonymous)
}
