//go:build system || invariants

package simulation

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"example.com/kvstore"
)

// A width holds the extra settings of a "wide" world. In a "narrow" world, the cluster serves only the checked
// calls.
type width struct {
	// load is the rate of background writes to unchecked keys, in bytes per second.
	load int
	// padding is added to the values of registers, so that reads compare digests.
	padding int
	// async is the interval of SyncEvery, or zero if every write is synced.
	async time.Duration
	// forfeits lets owners with an asynchronous sync policy crash together, which loses writes.
	forfeits bool
	// sloppy makes some writes use a sloppy quorum, and sessions makes some callers use a session.
	sloppy, sessions bool
	// repeats makes callers resend counter requests with the same request ID.
	repeats bool
	// bursts adds bursts of concurrent calls to some acts.
	bursts bool
	// hotKeys makes every act last longer and use all levels on a few keys.
	hotKeys bool
	// readsOne sets Options.Read to One. A counter or set change below a majority first reads at that level.
	readsOne bool
	// steps makes callers change some counters and sets the way Redis scripts do.
	steps bool
	// pushed lists the enabled switches of package worst.
	pushed []string
	// stream is the load whose recovery is checked after the acts, or nil.
	stream *stream
}

func (w width) String() string {
	return fmt.Sprintf("load %d B/s, padding %d B, async %v, forfeits %v, sloppy %v, sessions %v, repeats %v, bursts %v, reads at One %v, steps %v\npushed %v, stream %v",
		w.load, w.padding, w.async, w.forfeits, w.sloppy, w.sessions, w.repeats, w.bursts, w.readsOne, w.steps, w.pushed, w.stream)
}

// widened wraps a world generator so that two worlds in three get background work, long distances and rarer
// settings. It uses a separate random source, so the remaining worlds are unaffected.
func widened(draw func(dice) world, seed uint64) func(dice) world {
	return func(others dice) world {
		w, d := draw(others), dice{rand.New(rand.NewPCG(seed, 2))}
		if !d.oneIn(3) {
			w.widen(d)
		}
		return w
	}
}

func (w *world) widen(d dice) {
	w.width = width{
		load:     oneOf(d, 0, 0, 0, 0, 200<<10, 1<<20),
		padding:  oneOf(d, 0, 0, 600),
		async:    oneOf(d, 0, 0, 0, 100*time.Millisecond),
		forfeits: d.oneIn(4),
		sloppy:   w.platform == nil && d.oneIn(5),
		sessions: d.oneIn(3),
		repeats:  d.oneIn(2),
		bursts:   d.oneIn(2),
		readsOne: d.oneIn(3),
	}
	w.drawDistances(d)
	if d.oneIn(2) {
		w.pushed = someOf(d, someOf(d, approximations))
	}
	if w.platform == nil && d.oneIn(4) {
		w.crowd(d)
	}
	if d.oneIn(4) {
		w.kinds = append(w.kinds, siblings)
		w.calls = slices.Concat(w.calls, someOf(d, siblingCalls), someOf(d, siblingCalls))
	}
	if d.oneIn(2) {
		w.faults = append(w.faults, someOf(d, slices.DeleteFunc(slices.Clone(wideFaults), w.cannotHave))...)
	}
	if d.oneIn(4) {
		w.stream = drawStream(d)
	}
}

// drawDistances may add a third data centre, and may put the zones so far apart that a round trip outlasts a
// ballot's initial lease.
func (w *world) drawDistances(d dice) {
	if w.platform == nil && d.oneIn(10) {
		w.nodes, w.zones, w.centres, w.replicas = oneOf(d, 3, 6, 6, 9), 3, 3, 3
		w.faults = slices.DeleteFunc(w.faults, w.cannotHave)
	}
	if d.oneIn(2) {
		w.zones = max(w.zones, 2)
		w.distance = oneOf[time.Duration](d, 30, 40, 60, 110) * time.Millisecond
	}
}

// crowd configures the world for maximum contention: three distant nodes and one kind of key, called at and below a
// majority.
func (w *world) crowd(d dice) {
	w.nodes, w.replicas, w.zones, w.centres = 3, 3, oneOf(d, 2, 3, 3), 1
	w.distance = oneOf[time.Duration](d, 40, 60, 110) * time.Millisecond
	w.kinds = []kind{oneOf(d, register, counter, set)}
	w.calls = slices.DeleteFunc(slices.Clone(calls), func(c call) bool { return c.on != w.kinds[0] })
	if w.kinds[0] != register && d.oneIn(2) { // A read would bring a change to the other owners before it can be lost.
		w.calls = w.calls[:1]
	}
	w.levels = []kvstore.Consistency{kvstore.Quorum, oneOf(d, kvstore.Quorum, kvstore.One, kvstore.One)}
	w.faults = slices.DeleteFunc(w.faults, w.cannotHave)
	if d.oneIn(3) {
		w.faults = []fault{named(wideFaults, flapping)}
	}
	if d.oneIn(3) {
		w.pushed = append(w.pushed, "Leases")
	}
	w.hotKeys, w.readsOne = true, d.oneIn(2)
}

// approximations are the switches of package worst.
var approximations = []string{"Bounds", "Filters", "Caches", "Slots", "Leases", "RangePromises", "Checksums", "Digests", "Latency"}

// hinders reports whether an enabled switch of package worst degrades a mechanism that only progress depends on.
func (w *width) hinders() bool {
	return slices.ContainsFunc(w.pushed, func(name string) bool { return name == "Leases" || name == "Slots" || name == "Latency" })
}

func (w *world) cannotHave(f fault) bool { return w.nodes < f.nodes }

// configure sets the options of a node that follow from the width.
func (w *width) configure(o *kvstore.Options) {
	o.SloppyQuorum = w.sloppy
	if w.readsOne {
		o.Read = kvstore.One
	}
	if w.async > 0 {
		o.Sync = kvstore.SyncEvery(w.async)
	}
}
