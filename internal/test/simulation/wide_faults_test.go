//go:build system || invariants

package simulation

import (
	"context"
	"fmt"
	"sync"
	"time"

	"example.com/kvstore/kvtest"
)

// wideFaults are the additional faults that widen may add to a world.
var wideFaults = []fault{
	{"long outage", 2, 2 * time.Second, redial, process, longOutage},
	{flapping, 2, 6 * time.Second, redial, network, flap},
	{"wrong clock at boot", 3, 20 * time.Second, redial, calendar, wrongClockAtBoot},
	{"backups", 1, 2 * time.Second, 0, tables, backups},
	{"sick disk", 1, 8 * time.Second, redial, process, sickDisk},
}

const flapping = "flapping node"

// longOutage keeps a node down or unreachable for minutes. It is slow to simulate, so it happens at most once per
// run.
func longOutage(s *sim, h *harm) func() {
	if !s.calm() || s.hasHad(h.name) || s.platform.busy() {
		return nil
	}
	begin, lasts := silence, time.Minute+s.dice.upTo(3*time.Minute)
	if s.mayCrash() && s.dice.oneIn(2) {
		begin = crash
	}
	end := begin(s, h)
	return func() {
		time.Sleep(lasts)
		end()
	}
}

// sickDisk gives a running node's disk one of kvtest's faults. It leaves out a platform, which would stop the node
// meanwhile, and an asynchronous sync policy, under which the fault would destroy acknowledged writes.
func sickDisk(s *sim, h *harm) func() {
	if s.platform != nil || s.async > 0 {
		return nil
	}
	node := h.nodes[0]
	fault := oneOf(s.dice, kvtest.DiskReadOnly, kvtest.DiskOverQuota, kvtest.DiskFailed, kvtest.DiskFailedSyncs,
		kvtest.DiskUnreadable, kvtest.DiskNoNewFiles, kvtest.DiskNoDescriptors, kvtest.DiskHung)
	h.note = fault.String()
	s.FailDisk(node, fault)
	return func() {
		if fault.NeedsRestart() {
			endLogFailure(s, h)
			return
		}
		s.FailDisk(node, kvtest.DiskHealthy)
	}
}

// flap repeatedly cuts a node off for about the duration of a call. This loses messages between the two phases of a
// ballot, and before the hints from the previous cut are delivered.
func flap(s *sim, h *harm) func() {
	ctx, cancel := context.WithCancel(context.Background())
	d, most := s.dice.fork(), 50*time.Millisecond+3*s.roundTrip()
	var cutting sync.WaitGroup
	cutting.Go(func() {
		defer s.Heal()
		for ctx.Err() == nil {
			s.Partition(h.nodes)
			d.pause(ctx, most)
			s.Heal()
			d.pause(ctx, most)
		}
	})
	return func() {
		cancel()
		cutting.Wait()
	}
}

// wrongClockAtBoot starts a node again with its clock far off, as when the hardware clock keeps local time.
// It hits the same node as wrongClock.
func wrongClockAtBoot(s *sim, h *harm) func() {
	h.nodes[0] = int(s.Seed) % s.nodes
	if !s.calm() || !s.whole() || !s.Node(h.nodes[0]).Runs() {
		return nil
	}
	how := named(faults, oneOf(s.dice, "restart", "crash", "crash", "lost disk"))
	if how.hits == disk && s.platform != nil {
		return nil
	}
	down := &harm{fault: how, nodes: h.nodes, from: s.Now(), to: s.Now()}
	boot := how.begin(s, down)
	if boot == nil {
		return nil
	}
	s.harms = append(s.harms, down)
	setRight := s.step(h, oneOf(s.dice, time.Hour, time.Hour, -time.Hour))
	boot()
	return setRight
}

// backups makes every node take checkpoints, each of which flushes its memtable.
func backups(s *sim, h *harm) func() {
	h.nodes = nil
	ctx, cancel := context.WithCancel(context.Background())
	for _, n := range s.Running() {
		d, db := s.dice.fork(), n.DB()
		s.checkpoints.Go(func() {
			for made := 0; made < 4 && d.pause(ctx, 200*time.Millisecond); made++ {
				_ = db.Checkpoint(ctx, fmt.Sprint("/copy-", int64(s.Now()))) // The node may have stopped.
			}
		})
	}
	return cancel
}

// pause sleeps for a random time up to the given maximum. It returns false if ctx ends first.
func (d dice) pause(ctx context.Context, most time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d.upTo(most)):
		return true
	}
}
