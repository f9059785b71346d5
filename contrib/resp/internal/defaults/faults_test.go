//go:build system || invariants

package defaults

import (
	"context"
	"fmt"
	"time"

	"example.com/kvstore"
)

// A fault is a failure that is injected into a running node while calls are in progress.
type fault struct {
	name  string
	nodes int // the minimum cluster size
	// begin injects the fault and returns a function that ends it. That function is called after the given
	// duration.
	begin func(s *simulation, node int, lasts time.Duration) (end func())
}

func (f fault) String() string { return f.name }

var faults = []fault{
	{"crash", 1, crash},
	{"crash at any step", 1, crashAtStep},
	{"restart", 1, restart},
	{"power cut", 3, powerCut},
	{"pause", 1, pause},
	{"slow disk", 1, slowDisk},
	{"silent node", 3, silence},
	{"split", 3, split},
	{"one-way cut", 3, cut},
	{"join", 1, join},
	{"move", 5, move},
}

// strike injects one or two faults while calls are running, and ends the faults after a random time.
func (s *simulation) strike() {
	var ends []func()
	lasts := oneOf(s.dice, 3*s.pace, 20*s.pace, 300*time.Millisecond, 1500*time.Millisecond)
	for range oneOf(s.dice, 1, 1, 2) {
		time.Sleep(s.dice.upTo(5 * s.pace))
		f, node := oneOf(s.dice, s.faults...), s.dice.IntN(s.nodes)
		if s.Node(node).Runs() {
			s.note("%v of n%d begins", f, node)
			ends = append(ends, f.begin(s, node, lasts))
		}
	}
	time.Sleep(lasts)
	for _, end := range ends {
		end()
	}
	s.note("the faults have ended")
}

// note adds a line to the fault log.
func (s *simulation) note(format string, args ...any) {
	s.story = append(s.story, event{s.Now(), fmt.Sprintf(format, args...)})
}

// An event is one line of the fault log.
type event struct {
	at   time.Duration
	text string
}

func crash(s *simulation, node int, _ time.Duration) func() {
	h := s.hosts[node].Load()
	h.crashed = s.Now()
	s.Crash(node)
	s.background.Go(h.close)
	return func() { s.boot(node) }
}

// crashAtStep cuts a node's power just before a random message or disk operation.
func crashAtStep(s *simulation, node int, lasts time.Duration) func() {
	select {
	case <-s.CrashAt(node, 1+s.dice.IntN(20)):
	case <-time.After(5 * s.pace):
	}
	return crash(s, node, lasts)
}

func restart(s *simulation, node int, _ time.Duration) func() {
	s.hosts[node].Load().close()
	s.Stop(node)
	return func() { s.boot(node) }
}

func powerCut(s *simulation, _ int, lasts time.Duration) func() {
	var ends []func()
	for node := range s.nodes {
		if s.Node(node).Runs() {
			ends = append(ends, crash(s, node, lasts))
		}
	}
	return func() {
		for _, end := range ends {
			end()
		}
	}
}

func pause(s *simulation, node int, lasts time.Duration) func() {
	s.Freeze(node, lasts)
	return func() {}
}

func slowDisk(s *simulation, node int, _ time.Duration) func() {
	s.SlowDisk(node, s.dice.upTo(150*time.Millisecond))
	return func() { s.SlowDisk(node, 0) }
}

// silence cuts a node off from the other nodes and the Go client. Its local callers still reach it.
func silence(s *simulation, node int, _ time.Duration) func() {
	s.Partition([]int{node})
	s.CutClients(node)
	return s.Heal
}

// split partitions the network three ways, so that some keys have no majority.
func split(s *simulation, node int, _ time.Duration) func() {
	s.Partition([]int{node}, []int{s.another(node)})
	return s.Heal
}

func cut(s *simulation, node int, _ time.Duration) func() {
	s.Cut(node, s.another(node))
	return s.Heal
}

func (s *simulation) another(node int) int { return (node + 1 + s.dice.IntN(s.nodes-1)) % s.nodes }

// join starts the spare node, which takes over keys but receives no calls.
func join(s *simulation, _ int, _ time.Duration) func() {
	if !s.Node(s.nodes).Runs() {
		s.Restart(s.nodes)
	}
	return func() {}
}

// move lowers a node's weight so that it loses most of its keys, but remains a member and serves callers. The
// change may be refused. Once accepted, it continues even after its context ends.
func move(s *simulation, node int, lasts time.Duration) func() {
	h := s.hosts[node].Load()
	s.background.Go(func() {
		ctx, cancel := context.WithTimeout(context.Background(), lasts)
		defer cancel()
		for range h.db.Change(ctx, kvstore.Change{Weights: map[string]float64{h.name: 0.1}}) {
		}
	})
	return func() {}
}
