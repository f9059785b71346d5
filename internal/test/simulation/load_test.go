package simulation

import (
	"context"
	"fmt"
	"sync"
	"time"
)

const (
	// loadValueBytes is the size of each write of the load, of which a memtable holds a few.
	loadValueBytes = 16 << 10
	loadKeys       = 20
	// loadWrites bounds the writes of an act, since tables are what costs a simulation most.
	loadWrites = 32
)

// beginLoad writes to other keys until end is called. Nobody judges these keys. They are there so that
// the nodes write and merge tables while the judged calls are on their way.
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

// burst makes calls without waiting for the last one, as a server does whose requests come at once. Some
// bursts have time limits that are too short.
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
