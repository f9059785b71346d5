//go:build system || invariants

package defaults

import (
	"fmt"
	"math/rand/v2"
	"time"

	"example.com/kvstore/kvtest"
)

// A world is the random environment of one run. The nodes themselves use default options.
type world struct {
	nodes       int
	delay, sync time.Duration // the maximum message delay and disk sync time
	// pace is about the time of one write. Pauses and short TTLs are multiples of it.
	pace   time.Duration
	skew   time.Duration // the maximum clock error; two clocks differ by at most MaxClockOffset
	faults []fault       // the kinds of fault to inject; nil in half of the worlds
	loss   float64
	// suspension is for how long one node is suspended, or 0 if none is.
	suspension time.Duration
}

func newWorld(d dice) world {
	w := world{
		nodes: oneOf(d, 1, 3, 3, 3, 5, 5, 5),
		delay: oneOf(d, 300*time.Microsecond, 2*time.Millisecond, 2*time.Millisecond, 15*time.Millisecond),
		sync:  oneOf(d, 200*time.Microsecond, time.Millisecond, 5*time.Millisecond),
	}
	w.pace = 2*w.delay + w.sync
	if w.nodes > 1 && d.oneIn(5) {
		w.skew = oneOf(d, w.pace, 240*time.Millisecond)
	}
	if d.oneIn(2) {
		return w
	}
	for len(w.faults) < 3 {
		if f := oneOf(d, faults...); f.nodes <= w.nodes {
			w.faults = append(w.faults, f)
		}
	}
	w.loss = oneOf(d, 0, 0, 0, 0.01)
	return w
}

func (w world) options() *kvtest.Options {
	return &kvtest.Options{
		Nodes: w.nodes, Spares: 1, Loss: w.loss,
		MinDelay: w.delay / 10, MaxDelay: w.delay, MinSync: w.sync / 10, MaxSync: w.sync,
	}
}

func (w world) String() string {
	return fmt.Sprintf("%d nodes, messages up to %v, syncs up to %v, clocks off by up to %v, loss %v, faults %v, a suspension of %v",
		w.nodes, w.delay, w.sync, w.skew, w.loss, w.faults, w.suspension)
}

// dice is a seeded random source. Each goroutine has its own.
type dice struct{ *rand.Rand }

func newDice(seed uint64) dice { return dice{rand.New(rand.NewPCG(seed, 0xdefa))} }

func (d dice) fork() dice                            { return newDice(d.Uint64()) }
func (d dice) oneIn(n int) bool                      { return d.IntN(n) == 0 }
func (d dice) upTo(most time.Duration) time.Duration { return time.Duration(d.Int64N(int64(most) + 1)) }

func oneOf[T any](d dice, choices ...T) T { return choices[d.IntN(len(choices))] }
