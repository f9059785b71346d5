package main

import (
	"time"

	"example.com/kvstore/bench/internal/meter"
)

// sampleEvery is the length of the stretches whose rates are compared.
const sampleEvery = 500 * time.Millisecond

// A sampler looks at a running measurement every half second. Its fields may be
// read after stop.
type sampler struct {
	dir                string
	logSuffixes        []string
	rates              []float64 // ops/s of each full half second
	peakTableBytes     uint64    // bytes of tables
	peakAnonymousBytes uint64    // bytes of memory
	done               []paddedCounter
	quit               chan struct{} // closed by stop
	ended              chan struct{} // closed by the loop
}

func newSampler(dir string, logs []string) *sampler {
	return &sampler{dir: dir, logSuffixes: logs, quit: make(chan struct{}), ended: make(chan struct{})}
}

// start begins the samples of what counts its operations in done.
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

// sampleDisk notes the space that is taken up, and gives all of it.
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
