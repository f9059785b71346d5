//go:build system || invariants

package simulation

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/kvtest"
)

// A fault is a kind of failure that can be injected into a running node.
type fault struct {
	name  string
	nodes int           // the minimum cluster size
	lasts time.Duration // the maximum duration
	// aftermath is how long the affected nodes still count as unreachable after the fault ends. It is zero if the
	// fault leaves them reachable.
	aftermath time.Duration
	hits      part
	// begin injects the fault and returns a function that ends it, or nil if the fault cannot happen now.
	begin func(s *sim, h *harm) (end func())
}

func (f fault) String() string { return f.name }

func named(all []fault, name string) fault {
	return all[slices.IndexFunc(all, func(f fault) bool { return f.name == name })]
}

// A part is the component that a fault affects. Concurrent faults never affect the same part, except for process.
type part int

const (
	process   part = iota // the affected nodes do not answer
	network               // the affected nodes are cut off from the others
	disk                  // a node loses stored data
	clock                 // a clock is off by less than MaxClockOffset
	calendar              // a clock is off by far more than MaxClockOffset
	placement             // the owners of keys change
	tombstones
	latency // all disks have varying latency
	bucket  // the archive's bucket misbehaves
	tables  // all nodes write extra tables
)

// instant and redial are recovery times. A paused node answers as soon as it resumes. A broken connection returns
// only after a failed dial has timed out, which takes 5 s.
const instant, redial = time.Nanosecond, 6 * time.Second

var faults = []fault{
	{"pause", 1, 250 * time.Millisecond, instant, process, pause},
	{"long pause", 1, 4 * time.Second, instant, process, pause},
	{"crash", 1, 2 * time.Second, redial, process, crash},
	{"crash at any step", 1, 50 * time.Millisecond, redial, process, crashAtStep},
	{"restart", 1, time.Second, redial, process, restart},
	{"stale name", 2, 4 * time.Second, redial, process, staleName},
	{"power cut", 1, time.Second, redial, process, powerCut},
	{"slow disk", 1, 2 * time.Second, instant, process, slowDisk},
	{"uneven disks", 1, 10 * time.Second, 0, latency, unevenDisks},
	{"stale directory", 3, time.Second, time.Hour, disk, staleDirectory},
	{"lost disk", 3, time.Second, time.Hour, disk, loseDisk},
	{"silent node", 2, 4 * time.Second, redial, network, silence},
	{"split", 2, 4 * time.Second, redial, network, split},
	{"centre alone", 4, 4 * time.Second, redial, network, centreAlone},
	{"one-way cut", 2, 2 * time.Second, redial, network, cut},
	{"skewed clock", 1, time.Second, 0, clock, skew},
	{"wrong clock", 3, 3 * time.Second, 0, calendar, wrongClock},
	{"join", 1, time.Second, redial, placement, join},
	{"move", 2, 2 * time.Second, 0, placement, move},
	{"purge", 1, time.Millisecond, 0, tombstones, purge},
}

// A harm is one occurrence of a fault.
type harm struct {
	fault
	nodes    []int
	from, to time.Duration
	note     string
	end      func() // nil when it has ended
}

func (h *harm) String() string {
	return fmt.Sprintf("%s == %s of %v %s", span(h.from, h.to), h.name, h.nodes, h.note)
}

func (h *harm) overlaps(from, to time.Duration) bool { return h.from <= to && from <= h.to }

// storm starts and ends random faults until the channel fires.
func (s *sim) storm(faults []fault, over <-chan time.Time) {
	every := oneOf(s.dice, 200*time.Millisecond, time.Second)
	for next := s.Now() + s.dice.upTo(every); ; {
		wake := next
		for _, h := range s.harms {
			if h.end != nil {
				wake = min(wake, h.to)
			}
		}
		select {
		case <-over:
			return
		case <-time.After(wake - s.Now()):
		}
		s.mend(s.Now())
		if s.Now() >= next {
			s.strike(faults)
			next = s.Now() + s.dice.upTo(every)
		}
	}
}

// strike tries to start a random fault. It usually avoids making a node unreachable while another node already is.
func (s *sim) strike(faults []fault) {
	s.retireLeavers()
	running := s.Running()
	if len(faults) == 0 || len(running) == 0 {
		return
	}
	f, n, reckless := oneOf(s.dice, faults...), oneOf(s.dice, running...).Index, s.dice.oneIn(6)
	for _, h := range s.harms {
		taken := h.hits == f.hits && f.hits != process || slices.Contains(h.nodes, n)
		if h.end != nil && (taken || h.hits <= disk && f.hits <= disk && !reckless) {
			return
		}
	}
	h := &harm{fault: f, nodes: []int{n}, from: s.Now(), to: s.Now() + s.dice.upTo(f.lasts)}
	if h.end = f.begin(s, h); h.end != nil {
		s.harms = append(s.harms, h)
	}
}

// mend ends the faults that are due to end by the given time.
func (s *sim) mend(by time.Duration) {
	for _, h := range s.harms {
		if h.end != nil && h.to <= by {
			h.end()
			h.end, h.to = nil, s.Now()
		}
	}
}

// mendAll ends all faults. It waits for checkpoints last, because one on a hung disk returns only when the disk works.
func (s *sim) mendAll() {
	s.mend(never)
	s.checkpoints.Wait()
}

func (s *sim) happened(hits part) bool {
	return slices.ContainsFunc(s.harms, func(h *harm) bool { return h.hits == hits })
}

func (s *sim) hasHad(name string) bool {
	return slices.ContainsFunc(s.harms, func(h *harm) bool { return h.name == name })
}

// mayCrash reports whether a node may lose power now. Under an asynchronous sync policy, a power cut destroys the
// node's copy of the latest writes.
func (s *sim) mayCrash() bool { return s.mayCrashAll() || s.calm() && s.canSpareCopy() }

// mayCrashAll reports whether any number of nodes may lose power. Owners that have all lost unsynced writes merge
// what remains, but they need an operator if one of them has lost more data.
func (s *sim) mayCrashAll() bool { return s.async == 0 || s.forfeits && !s.happened(disk) }

// cutPower crashes the nodes, and records whether writes may have been lost.
func (s *sim) cutPower(nodes ...int) {
	if s.async > 0 {
		s.lostUnsynced = true
		s.lostWrites = s.lostWrites || len(nodes) > 1 || !s.calm() || !s.canSpareCopy()
	}
	for _, i := range nodes {
		s.Crash(i)
	}
}

// lostCopy reports whether a copy of an acknowledged write may have been destroyed.
func (s *sim) lostCopy() bool { return s.happened(disk) || s.lostUnsynced }

func pause(s *sim, h *harm) func() {
	s.Freeze(h.nodes[0], h.to-h.from)
	return func() { time.Sleep(h.to - s.Now()) }
}

func crash(s *sim, h *harm) func() {
	if !s.mayCrash() {
		return nil
	}
	s.cutPower(h.nodes[0])
	return func() { s.Restart(h.nodes[0]) }
}

// crashAtStep cuts a node's power just before a random message or disk operation.
func crashAtStep(s *sim, h *harm) func() {
	if !s.mayCrashAll() { // Another node may be missing data by the time of the crash.
		return nil
	}
	select {
	case <-s.CrashAt(h.nodes[0], 1+s.dice.IntN(50)):
	case <-time.After(200 * time.Millisecond):
	}
	return crash(s, h)
}

func restart(s *sim, h *harm) func() {
	s.Stop(h.nodes[0])
	return func() { s.Restart(h.nodes[0]) }
}

// staleName restarts a node. While it is down, its name leads to another node.
func staleName(s *sim, h *harm) func() {
	node := h.nodes[0]
	s.Redirect(node, oneOf(s.dice, s.Running()...).Index)
	s.Stop(node)
	return func() {
		s.Redirect(node, node)
		s.Restart(node)
	}
}

func powerCut(s *sim, h *harm) func() {
	if !s.calm() || !s.mayCrashAll() {
		return nil
	}
	h.nodes = nil
	for _, n := range s.Running() {
		h.nodes = append(h.nodes, n.Index)
	}
	s.cutPower(h.nodes...)
	return func() {
		for _, i := range h.nodes {
			s.Restart(i)
		}
	}
}

func slowDisk(s *sim, h *harm) func() {
	s.SlowDisk(h.nodes[0], s.dice.upTo(50*time.Millisecond))
	return func() { s.SlowDisk(h.nodes[0], 0) }
}

// unevenDisks makes every disk alternate between fast and slow syncs, as shared volumes do. Unlike a single slow
// disk, this leaves no fast quorum and delays background work on all nodes. Calls must still finish in time.
func unevenDisks(s *sim, _ *harm) func() {
	var changing sync.WaitGroup
	over := make(chan struct{})
	for i := range s.Nodes() {
		d := s.dice.fork()
		changing.Go(func() {
			defer s.SlowDisk(i, 0)
			for {
				select {
				case <-over:
					return
				case <-time.After(d.upTo(400 * time.Millisecond)):
					s.SlowDisk(i, oneOf[time.Duration](d, 0, 3, 3, 3, 6)*time.Millisecond)
				}
			}
		})
	}
	return func() {
		close(over)
		changing.Wait()
	}
}

// calm reports whether all faults of the cluster have ended.
func (s *sim) calm() bool {
	return !slices.ContainsFunc(s.harms, func(h *harm) bool { return h.end != nil && h.hits != bucket && h.hits != tables })
}

// canSpareCopy reports whether each key has three copies, of which one may be destroyed.
func (s *sim) canSpareCopy() bool {
	return len(s.Running()) >= 3 && s.centres == 1 && !s.happened(placement) && s.whole()
}

// staleDirectory restores a stale copy of a node's disk, after the other nodes have seen the node advance past that
// copy.
func staleDirectory(s *sim, h *harm) func() {
	if !s.calm() || s.happened(disk) || !s.canSpareCopy() {
		return nil
	}
	i := h.nodes[0]
	s.Stop(i)
	older := s.Node(i).Disk().CrashSynced()
	s.Restart(i)
	time.Sleep(10 * time.Second)
	s.cutPower(i)
	s.PutDisk(i, older)
	return func() { s.Restart(i) }
}

func loseDisk(s *sim, h *harm) func() {
	if !s.canSpareCopy() {
		return nil
	}
	end := crash(s, h)
	if end != nil {
		s.LoseDisk(h.nodes[0])
	}
	return end
}

// silence cuts a node off from the other nodes and the clients without closing any connection.
func silence(s *sim, h *harm) func() {
	s.Partition(h.nodes)
	s.CutClients(h.nodes[0])
	return s.Heal
}

func split(s *sim, h *harm) func() {
	h.nodes = s.dice.Perm(s.nodes)[:1+s.dice.IntN(s.nodes/2)]
	s.Partition(h.nodes)
	return s.Heal
}

// centreAlone cuts the link between the data centres and restarts a node, which can then reach only its own data
// centre.
func centreAlone(s *sim, h *harm) func() {
	if s.centres == 1 || !s.calm() || !s.mayCrash() {
		return nil
	}
	restarted := h.nodes[0]
	h.nodes = nil
	for i := range s.Nodes() {
		if i%s.centres == restarted%s.centres {
			h.nodes = append(h.nodes, i)
		}
	}
	s.Partition(h.nodes)
	s.cutPower(restarted)
	s.Restart(restarted)
	h.to += 5 * time.Second // The node starts serving after this delay.
	return s.Heal
}

func cut(s *sim, h *harm) func() {
	h.nodes = append(h.nodes, (h.nodes[0]+1+s.dice.IntN(s.nodes-1))%s.nodes)
	s.Cut(h.nodes[0], h.nodes[1])
	return s.Heal
}

// maxSkew keeps any two clocks within the default MaxClockOffset.
const maxSkew = 240 * time.Millisecond

func skew(s *sim, h *harm) func() {
	return s.step(h, (s.dice.upTo(2*maxSkew)-maxSkew)/oneOf[time.Duration](s.dice, 1, 8))
}

// wrongClock moves a clock by an hour. It always picks the same node, so that a majority of clocks stays correct,
// even in the other nodes' older samples.
func wrongClock(s *sim, h *harm) func() {
	if int(s.Seed)%s.nodes != h.nodes[0] {
		return nil
	}
	return s.step(h, oneOf(s.dice, time.Hour, time.Hour, -time.Hour))
}

func (s *sim) step(h *harm, by time.Duration) (end func()) {
	h.note = fmt.Sprint("by ", by)
	s.Skew(h.nodes[0], by)
	return func() { s.Skew(h.nodes[0], 0) }
}

// clockMemory is how long a node may keep compensating for a wrong clock after the clock was fixed.
const clockMemory = 3 * time.Second

func (s *sim) lastWrongClock() (at time.Duration) {
	at = -clockMemory
	for _, h := range s.harms {
		if h.hits == calendar {
			at = h.to
		}
	}
	return at
}

func join(s *sim, h *harm) func() {
	h.nodes[0] = s.nodes + s.dice.IntN(spares)
	if slices.ContainsFunc(s.harms, func(before *harm) bool { return before.name == h.name && before.nodes[0] == h.nodes[0] }) {
		return nil
	}
	s.Restart(h.nodes[0])
	return func() {}
}

// move requests a new weight, a new replica count or a member's removal. The change may be refused. Once accepted,
// it continues even after its caller cancels.
func move(s *sim, h *harm) func() {
	other := oneOf(s.dice, s.Running()...)
	change := oneOf(s.dice,
		kvstore.Change{Weights: map[string]float64{other.ID(): oneOf(s.dice, 0.1, 4)}},
		kvstore.Change{N: 3 + s.dice.IntN(3)},
		kvstore.Change{Remove: []string{other.ID()}})
	// Only the last of the initial nodes may leave, and three must stay, so that a majority of clocks remains
	// correct.
	if change.Remove != nil && (other.Index != s.nodes-1 || s.nodes <= 3*s.centres) {
		return nil
	}
	h.note = fmt.Sprint("weights ", change.Weights, ", N ", change.N, ", remove ", change.Remove)
	ctx, cancel := context.WithCancel(context.Background())
	db, gone := s.Node(h.nodes[0]).DB(), make(chan struct{})
	go func() {
		defer close(gone)
		for range db.Change(ctx, change) {
		}
	}()
	return func() {
		cancel()
		<-gone
	}
}

// purge waits for the GC horizons to advance, and then makes all nodes except one purge their tombstones.
func purge(s *sim, h *harm) func() {
	if !s.calm() || s.happened(tombstones) || s.platform.busy() {
		return nil
	}
	time.Sleep(30 * time.Second)
	for _, n := range s.Running() {
		if n.Index != h.nodes[0] {
			require.NoError(s.T, probe.Compact(n.DB()))
		}
	}
	return func() {}
}

// retireLeavers stops a node that is no longer a member, as an operator would.
func (s *sim) retireLeavers() {
	if s.platform != nil {
		s.supervise()
		return
	}
	last := s.Node(s.nodes - 1)
	if !last.Runs() || !s.happened(placement) || !s.calm() {
		return
	}
	knows := func(n *kvtest.Node) bool {
		place := probe.Store(n.DB()).Place()
		return n != last && (place == nil || place.Ring.Index(last.ID()) >= 0)
	}
	if len(s.Running()) > 1 && !slices.ContainsFunc(s.Running(), knows) {
		s.Stop(last.Index)
		s.harms = append(s.harms, &harm{fault: fault{name: "leave", aftermath: instant}, nodes: []int{last.Index}, from: s.Now(), to: never})
	}
}
