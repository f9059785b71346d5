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

// A fault is something that befalls a node that runs.
type fault struct {
	name  string
	nodes int           // that a cluster needs for it
	lasts time.Duration // at most
	// aftermath is how long its nodes count as out of reach after its end; zero if they never do.
	aftermath time.Duration
	hits      part
	// begin gives what ends the fault, or nil if it cannot happen now.
	begin func(s *sim, h *harm) (end func())
}

func (f fault) String() string { return f.name }

func named(all []fault, name string) fault {
	return all[slices.IndexFunc(all, func(f fault) bool { return f.name == name })]
}

// A part is what a fault takes for itself. Two faults at once never hit the same one, but for processes.
type part int

const (
	process   part = iota // of its nodes, which do not answer meanwhile
	network               // between its nodes and the others
	disk                  // of its node, which loses what it had
	clock                 // within MaxClockOffset
	calendar              // a clock, by far more
	placement             // of the keys
	tombstones
	latency // of all disks
	bucket  // of the archive
	tables  // of all nodes
)

// After a pause a node answers at once. A broken connection is there again when an attempt that
// was made in vain has ended, which takes 5 s.
const instant, redial = time.Nanosecond, 6 * time.Second

var faults = []fault{
	{"pause", 1, 250 * time.Millisecond, instant, process, pause},
	{"long pause", 1, 4 * time.Second, instant, process, pause},
	{"crash", 1, 2 * time.Second, redial, process, crash},
	{"crash at any step", 1, 50 * time.Millisecond, redial, process, crashAtStep},
	{"restart", 1, time.Second, redial, process, restart},
	{"power cut", 1, time.Second, redial, process, powerCut},
	{"slow disk", 1, 2 * time.Second, instant, process, slowDisk},
	{"uneven disks", 1, 10 * time.Second, 0, latency, unevenDisks},
	{"older copy", 3, time.Second, time.Hour, disk, olderCopy},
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

// A harm is a fault that has happened.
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

// storm lets faults begin and end until it is over.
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

// strike begins one of the faults. Mostly it waits until no other node is out of reach.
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

// mend ends the faults that are due by a time.
func (s *sim) mend(by time.Duration) {
	for _, h := range s.harms {
		if h.end != nil && h.to <= by {
			h.end()
			h.end, h.to = nil, s.Now()
		}
	}
}

func (s *sim) mendAll() { s.mend(never) }

func (s *sim) happened(hits part) bool {
	return slices.ContainsFunc(s.harms, func(h *harm) bool { return h.hits == hits })
}

func (s *sim) hasHad(name string) bool {
	return slices.ContainsFunc(s.harms, func(h *harm) bool { return h.name == name })
}

// mayCrash reports whether a node may lose power now. Under a lazy policy that destroys its copy of the
// latest writes.
func (s *sim) mayCrash() bool { return s.mayCrashAll() || s.calm() && s.canSpareCopy() }

// mayCrashAll reports whether any nodes may lose power. Owners that have all lost unsynced writes pool what is
// left, but if one of them has lost more they need an operator.
func (s *sim) mayCrashAll() bool { return s.lazy == 0 || s.forfeits && !s.happened(disk) }

// cutPower crashes nodes, and notes what that may have cost.
func (s *sim) cutPower(nodes ...int) {
	if s.lazy > 0 {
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

// crashAtStep cuts the power in the place of some message or some change of the disk.
func crashAtStep(s *sim, h *harm) func() {
	if !s.mayCrashAll() { // the cluster may not be whole any more by then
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

// unevenDisks has every disk change between quick and slow syncs, as shared volumes do. Unlike one slow disk, that
// leaves no quick quorum, and holds the background work of all nodes back. Calls must end in time all the same.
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

// olderCopy puts back a copy of a node's disk, once the others know that the node has got further.
func olderCopy(s *sim, h *harm) func() {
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

// silence takes a node away from the others and from the clients, without any connection being closed.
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

// centreAlone cuts the link between the data centres and restarts a node, which then finds only its own.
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
	h.to += 5 * time.Second // after which it serves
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

// wrongClock always hits the same node, so that most clocks are right, also as others remember them.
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

// clockMemory is how long a node may still correct its clock after that was set right.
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

// move asks for another weight, another number of replicas, or that a member leave. The change may
// be refused, and goes on when its caller has gone.
func move(s *sim, h *harm) func() {
	other := oneOf(s.dice, s.Running()...)
	change := oneOf(s.dice,
		kvstore.Change{Weights: map[string]float64{other.ID(): oneOf(s.dice, 0.1, 4)}},
		kvstore.Change{N: 3 + s.dice.IntN(3)},
		kvstore.Change{Remove: []string{other.ID()}})
	// Only the last founder leaves, and three stay, so that a majority of the clocks is right.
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

// purge lets rounds pass, and has all nodes but one forget the deletes.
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

// retireLeavers stops the node that is no member any more, as its operator would.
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
