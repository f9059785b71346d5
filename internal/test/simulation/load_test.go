//go:build system || invariants

package simulation

import (
	"context"
	"fmt"
	"sync"
	"time"
)

const (
	// loadValueBytes is the size of each background write. A few such values fill a memtable.
	loadValueBytes = 16 << 10
	loadKeys       = 20
	// loadWrites limits the background writes per act, because writing tables is the most expensive part of a
	// simulation.
	loadWrites = 32
)

// beginLoad writes to unchecked keys until end is called, so that the nodes flush and compact tables while the
// checked calls run.
func (s *sim) beginLoad() (end func()) {
	if s.load == 0 {
		return func() {}
	}
	ctx, cancel := context.WithCancel(context.Background())
	d, value := s.dice.fork(), make([]byte, loadValueBytes)
	every := time.Second * loadValueBytes / time.Duration(s.load)
	var writers sync.WaitGroup
	writers.Go(func() {
		for made := 0; made < loadWrites && d.pause(ctx, 2*every); made++ {
			running := s.Running()
			if len(running) == 0 {
				continue
			}
			db, key := oneOf(d, running...).DB(), fmt.Sprint("load/", d.IntN(loadKeys))
			writers.Go(func() { _, _ = db.Put(ctx, key, value) })
		}
	})
	return func() {
		cancel()
		writers.Wait()
	}
}

// burst starts many concurrent calls, as a server does when requests arrive together. In some bursts the timeouts
// are too short.
func (s *sim) burst(a *act, d dice) {
	var callers sync.WaitGroup
	hasty, apart := d.oneIn(2), oneOf(d, time.Millisecond, s.roundTrip()/4)
	for range a.burst {
		time.Sleep(d.upTo(apart))
		c := s.newCaller(a, d)
		c.hasty = hasty && !d.oneIn(4)
		callers.Go(func() { c.make(oneOf(c.dice, a.calls...)) })
	}
	callers.Wait()
}
