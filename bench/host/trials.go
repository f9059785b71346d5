package main

import (
	"fmt"
	"math/rand/v2"
	"runtime"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore/bench/internal/meter"
)

var trials = []struct {
	name string
	run  func(job) []figure
}{
	{"idle, 1 writer", writeTrial{nodes: 1, writers: 1}.run},
	{"idle, 4 writers", writeTrial{nodes: 1, writers: 4}.run},
	{"busy, 4 writers", writeTrial{nodes: 1, writers: 4, busy: true}.run},
	{"busy, 64 writers", writeTrial{nodes: 1, writers: 64, busy: true}.run},
	{"busy, 64 writers, three nodes", writeTrial{nodes: 3, writers: 64, busy: true}.run},
	{"service", serviceTrial{nodes: 1}.run},
	{"service, three nodes", serviceTrial{nodes: 3}.run},
	{"brief", openBriefly},
	{"small", openSmallStores},
	{"pressure, lost replica", restoreReplica},
	{"pressure, handover", handOver},
}

// smallKeys is how many keys a small store has.
const smallKeys = 1000

// keepBusy runs two spinning goroutines per processor until stop is called.
func keepBusy() (stop func()) {
	var stopped atomic.Bool
	for range 2 * runtime.GOMAXPROCS(0) {
		go func() {
			for !stopped.Load() {
			}
		}()
	}
	return func() { stopped.Store(true) }
}

// writeTrial measures the rate of synced puts.
type writeTrial struct {
	nodes, writers int
	busy           bool
}

func (w writeTrial) run(j job) []figure {
	s := j.open("store", w.nodes)
	defer s.close()
	fill(s, smallKeys, 16)
	if w.busy {
		defer keepBusy()()
	}
	var puts atomic.Int64
	var writers sync.WaitGroup
	began := time.Now()
	for range w.writers {
		writers.Go(func() {
			for v := randomValue(); time.Since(began) < j.Time; puts.Add(1) {
				s.put(key(rand.IntN(100_000)), v)
			}
		})
	}
	writers.Wait()
	return []figure{{"puts/s", float64(puts.Load()) / time.Since(began).Seconds(), true}}
}

// A serviceTrial simulates a service whose requests arrive at random times. Each request gets a key, computes, and
// puts the key. The trial measures the time that requests spend in the store.
type serviceTrial struct{ nodes int }

// requestWork is the compute time of one request, and serviceLoad is the fraction of all processors that the
// requests use.
const (
	requestWork = 2 * time.Millisecond
	serviceLoad = 0.7
)

func (v serviceTrial) run(j job) []figure {
	s := j.open("store", v.nodes)
	defer s.close()
	fill(s, smallKeys, 16)
	meanGap := float64(requestWork) / serviceLoad / float64(runtime.GOMAXPROCS(0))
	arrivals := rand.New(rand.NewPCG(1, 1))
	var mu sync.Mutex
	var inStore meter.Histogram
	var requests sync.WaitGroup
	began := time.Now()
	for due := time.Duration(0); due < j.Time; due += time.Duration(arrivals.ExpFloat64() * meanGap) {
		time.Sleep(time.Until(began.Add(due)))
		requests.Go(func() {
			took := serveRequest(s)
			mu.Lock()
			defer mu.Unlock()
			inStore.Add(took)
		})
	}
	requests.Wait()
	return []figure{{Unit: "p50 ms", Value: inStore.Micros(0.5) / 1000}, {Unit: "p99 ms", Value: inStore.Micros(0.99) / 1000}}
}

// serveRequest simulates one request and returns the time spent in its get and put.
func serveRequest(s store) time.Duration {
	k := key(rand.IntN(smallKeys))
	v := randomValue()
	began := time.Now()
	s.get(k)
	got := time.Now()
	for time.Since(got) < requestWork {
	}
	computed := time.Since(got)
	s.put(k, v)
	return time.Since(began) - computed
}

// openBriefly measures opening a store, getting one key and closing the store, as a command-line tool would.
func openBriefly(j job) []figure {
	const runs = 10
	s := j.open("store", 1)
	fill(s, j.BriefKeys, 16)
	s.close()
	began := time.Now()
	written := meter.Self.DeviceWritten()
	for i := range runs {
		s = j.open("store", 1)
		s.get(key(i))
		s.close()
	}
	return []figure{
		{Unit: "ms", Value: time.Since(began).Seconds() * 1000 / runs},
		{Unit: "kB written", Value: float64(meter.Self.DeviceWritten()-written) / 1000 / runs},
	}
}

// openSmallStores measures the memory of an open store with few keys.
func openSmallStores(j job) []figure {
	const stores = 20
	before := meter.Self.Anonymous()
	for i := range stores {
		s := j.open(fmt.Sprint(i), 1)
		defer s.close()
		fill(s, smallKeys, 16)
	}
	debug.FreeOSMemory()
	return []figure{{Unit: "MB", Value: (float64(meter.Self.Anonymous()) - float64(before)) / 1e6 / stores}}
}
