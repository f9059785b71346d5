package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

// This file measures the phases of the heavy trial.

const (
	phaseHeader = "phase           s  CPU s read GB wrote GB  p50 ms  p99 ms failed RSS MB node GB bucket GB horizon s archive s"
	phaseFormat = "%-10s %6.0f %6.0f %7.1f %8.1f %7.1f %7.1f %6d %6.0f %7.1f %9.1f %9.0f %9.0f\n"

	sampleEvery = 2 * time.Second
	// cachedFor is how long after its last write a member's file may stay in the page cache.
	cachedFor = 5 * time.Second
)

// peaks holds the highest values that were sampled during a phase.
type peaks struct {
	privateMB, diskGB      float64
	horizonAge, archiveLag time.Duration
}

// measurePhase runs a phase and prints its row. It fails if the load has received a wrong answer.
func (h *heavyTrial) measurePhase(ctx context.Context, p phase) error {
	var peak peaks
	var sampler sync.WaitGroup
	sampling, stopSampling := context.WithCancel(ctx)
	sampler.Go(func() {
		for pause(sampling, sampleEvery) == nil {
			h.sampleAndEvict(sampling, &peak)
		}
	})
	before := h.usages()
	began := time.Now()
	err := p.do(ctx)
	took := time.Since(began)
	stopSampling()
	sampler.Wait()

	used := h.usedSince(before)
	calls, wrong := h.load.takeStats()
	fmt.Fprintf(h.out, phaseFormat, p.name, took.Seconds(), used.cpu.Seconds(), used.readGB, used.writtenGB,
		calls.P50.Seconds()*1e3, calls.P99.Seconds()*1e3, calls.Failed, peak.privateMB, peak.diskGB,
		directoryGB(h.bucketDir()), peak.horizonAge.Seconds(), peak.archiveLag.Seconds())
	if err := errors.Join(err, wrong); err != nil {
		return fmt.Errorf("%s: %w", p.name, err)
	}
	return nil
}

// sampleAndEvict updates the peaks. It also takes the members' files out of the page cache, as the memory limit of
// a small container would.
func (h *heavyTrial) sampleAndEvict(ctx context.Context, peak *peaks) {
	for m, u := range h.usages() {
		peak.privateMB = max(peak.privateMB, u.private)
		peak.diskGB = max(peak.diskGB, directoryGB(m.dir))
		evictIdleFiles(m.dir, cachedFor)
	}
	if s, err := h.client.Status(ctx); err == nil {
		peak.horizonAge = max(peak.horizonAge, s.HorizonAge)
		peak.archiveLag = max(peak.archiveLag, s.Archive.Behind)
	}
}
