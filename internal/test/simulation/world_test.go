//go:build system || invariants

package simulation

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

// dice is the seeded source of a run's random choices.
type dice struct{ *rand.Rand }

func (d dice) oneIn(n int) bool { return d.IntN(n) == 0 }

// upTo returns a random positive duration up to the given maximum. Results rarely repeat, so events rarely
// coincide.
func (d dice) upTo(most time.Duration) time.Duration { return time.Duration(1 + d.Int64N(int64(most))) }

// fork returns an independent random source for another goroutine.
func (d dice) fork() dice { return dice{rand.New(rand.NewPCG(d.Uint64(), d.Uint64()))} }

func oneOf[T any](d dice, all ...T) T { return all[d.IntN(len(all))] }

// someOf returns a random non-empty subset. Omitting elements matters, because a call or fault that is always
// present hides the states that arise only without it (swarm testing).
func someOf[T any](d dice, all []T) []T {
	sure := d.IntN(len(all))
	var some []T
	for i, one := range all {
		if i == sure || d.oneIn(2) {
			some = append(some, one)
		}
	}
	return some
}

// A world is the random configuration of one run, chosen before its cluster starts.
type world struct {
	nodes, replicas, zones, centres int
	delay, distance                 time.Duration // the message delay, and the extra delay between zones
	bandwidth                       int64         // between zones, in bytes a second
	loss, duplicate                 float64
	kinds                           []kind
	calls                           []call
	levels                          []kvstore.Consistency
	faults                          []fault
	clients                         bool
	platform                        *platform // nil if an operator runs the nodes
	archive                         *archive  // nil if the cluster has no archive
	width
}

const (
	spares     = 2
	slowSync   = time.Millisecond
	maxRequest = 3 * time.Second
)

var (
	majorities = []kvstore.Consistency{kvstore.Quorum, kvstore.Quorum, kvstore.Strong, kvstore.All, kvstore.EachQuorum}
	minorities = []kvstore.Consistency{kvstore.One, kvstore.One, kvstore.LocalOne, kvstore.LocalQuorum}
)

func drawWorld(d dice) world {
	w := world{
		nodes:     oneOf(d, 1, 2, 3, 3, 3, 3, 3, 3, 3, 3, 3, 4, 4, 5, 5, 6+d.IntN(4)),
		replicas:  oneOf(d, 3, 3, 3, 5),
		zones:     1 + d.IntN(3),
		centres:   1,
		delay:     oneOf(d, 300*time.Microsecond, 2*time.Millisecond, 5*time.Millisecond),
		distance:  oneOf(d, 0, time.Millisecond, 10*time.Millisecond),
		loss:      oneOf(d, 0, 0, 0, 0, 0.01),
		duplicate: oneOf(d, 0, 0, 0.05),
		kinds:     oneOf(d, []kind{register}, []kind{oneOf(d, kinds...)}, someOf(d, kinds)),
		levels:    someOf(d, majorities),
		clients:   d.oneIn(3),
	}
	if w.nodes >= 4 && d.oneIn(4) {
		w.zones, w.centres = 2, 2
		w.distance, w.bandwidth = oneOf(d, w.distance, 40*time.Millisecond), oneOf[int64](d, 0, 10<<20)
	}
	if d.oneIn(2) {
		w.levels = append(w.levels, someOf(d, minorities)...)
	}
	for _, k := range w.kinds {
		of := slices.DeleteFunc(slices.Clone(calls), func(c call) bool { return c.on != k })
		w.calls = append(w.calls, someOf(d, of)...)
		if len(of) < 6 {
			// Half of a short list would leave too few calls to interact.
			w.calls = append(w.calls, someOf(d, of)...)
		}
	}
	if !d.oneIn(8) {
		w.faults = someOf(d, someOf(d, slices.DeleteFunc(slices.Clone(faults), w.cannotHave)))
	}
	if w.centres > 1 && d.oneIn(2) {
		// Few worlds have several data centres, so this fault would otherwise be too rare.
		w.faults = append(w.faults, named(faults, "centre alone"))
	}
	return w
}

func (w *world) options() *kvtest.Options {
	started := map[int]bool{}
	o := &kvtest.Options{
		Nodes: w.nodes, Spares: spares, Loss: w.loss, Duplicate: w.duplicate,
		MinDelay: w.delay / 10, MaxDelay: w.delay, MaxSync: slowSync,
		Link: func(from, to int) kvtest.Link {
			if from%w.zones == to%w.zones {
				return kvtest.Link{}
			}
			return kvtest.Link{Name: fmt.Sprint(from%w.zones, to%w.zones), Delay: w.distance, BytesPerSecond: w.bandwidth}
		},
		Configure: func(i int, o *kvstore.Options) {
			o.Partitions, o.MemoryBytes, o.MaxRequest, o.SuspectAfter = 16, 1<<20, maxRequest, 2*time.Second
			o.Zone, o.DataCenter = fmt.Sprint("zone", i%w.zones), fmt.Sprint("centre", i%w.centres)
			w.configure(o)
			if i < w.nodes && !started[i] {
				o.N, o.Expect, o.Seeds = w.replicas, w.nodes, nil
				for founder := range w.nodes {
					o.Seeds = append(o.Seeds, fmt.Sprintf("n%d:1", founder))
				}
			}
			started[i] = true
			if w.archive != nil && !w.archive.late {
				o.Archive = &w.archive.Archive
			}
		},
	}
	if w.platform != nil {
		return w.platform.run(o)
	}
	return o
}

// roundTrip returns the maximum time to reach an owner, sync its disk and return.
func (w *world) roundTrip() time.Duration { return 2*(w.delay+w.distance) + slowSync }

func (w world) String() string {
	return fmt.Sprintf("%d nodes, N=%d, %d zones, %d centres, delay %v, distance %v, loss %v, duplicates %v, clients %v\n%v\ncalls %v\nlevels %v\nfaults %v",
		w.nodes, w.replicas, w.zones, w.centres, w.delay, w.distance, w.loss, w.duplicate, w.clients, w.width, w.calls, w.levels, w.faults)
}
