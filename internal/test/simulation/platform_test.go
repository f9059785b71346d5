//go:build system || invariants

package simulation

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/kvtest"
)

// TestSimPlatform is TestSimEverything with Options.Owners, on a platform that deploys, scales and loses
// machines among the other faults. Nobody plays the operator.
func TestSimPlatform(t *testing.T) {
	done := map[string]int{}
	kvtest.Seeds(t, effort.ChooseByLevel(1, 10, 10), func(t *testing.T, seed uint64) {
		simulate(t, seed, widened(drawPlatform, seed), func(s *sim) {
			s.count(done)
			if found := s.judge(); len(found) > 0 {
				s.T.Errorf("%v\n\n%s", s.world, s.report(found))
			}
			require.Len(s.T, s.Running()[0].DB().Ring().Owners(0), 3*s.centres)
		})
	})
	t.Log(done)
	for _, f := range platformFaults {
		require.True(t, done["seeds"] < 200 || done[f.name] > 0, "no fault %q has happened", f.name)
	}
}

var platformFaults = []fault{
	{"deploy", 3, time.Second, 0, placement, deploy},
	{"deploy of a setting", 3, time.Second, 0, placement, deploySetting},
	{"scale up", 3, time.Millisecond, 0, placement, scaleUp},
	{"scale down", 3, time.Millisecond, 0, placement, scaleDown},
	{"lost machine", 3, time.Millisecond, time.Hour, disk, loseMachine},
	{"blue-green", 3, time.Millisecond, 0, placement, blueGreen},
	{"rollback", 3, time.Millisecond, time.Hour, disk, rollBack},
}

// drawPlatform leaves out the faults that need an operator, and the levels whose writes a replacement may lose.
func drawPlatform(d dice) world {
	w := drawWorld(d)
	w.nodes, w.replicas, w.levels = 3*w.centres+d.IntN(3), 3, someOf(d, majorities)
	w.faults = slices.DeleteFunc(w.faults, func(f fault) bool { return f.hits == placement || f.hits == disk })
	w.faults = slices.Concat(w.faults, someOf(d, platformFaults), someOf(d, platformFaults))
	w.platform = &platform{persistent: d.oneIn(3), replaceAfter: oneOf(d, time.Second, 15*time.Second), grace: 2 * time.Minute}
	return w
}

// machines is how many a platform has. An instance has the address of its machine, so addresses are used again.
const machines = 12

// A platform starts and stops instances. It knows nothing of their roles.
type platform struct {
	persistent          bool
	replaceAfter, grace time.Duration

	deployed   []setting // for each instance that starts from now on
	generation [machines]int
	taken      [machines]bool
	stopping   [machines]*termination
}

// A termination is a Shutdown that the platform waits for.
type termination struct {
	db     *kvstore.DB
	result chan error // capacity 1
}

// run changes the options of a cluster so that the platform names and configures its nodes.
func (p *platform) run(o *kvtest.Options) *kvtest.Options {
	configure := o.Configure
	o.Spares = machines - o.Nodes
	o.Configure = func(i int, o *kvstore.Options) {
		p.taken[i] = true
		o.NodeID, o.Seed = fmt.Sprintf("n%d-%d", i, p.generation[i]), o.Seed+uint64(p.generation[i])
		o.Owners, o.Persistent, o.ReplaceAfter = 3, p.persistent, p.replaceAfter
		configure(i, o)
		for _, s := range p.deployed {
			s.set(o)
		}
	}
	return o
}

// A setting is one that a deploy changes. Old and new instances then run side by side.
type setting struct {
	name string
	set  func(*kvstore.Options)
}

var settings = []setting{
	{"ReplaceAfter", func(o *kvstore.Options) { o.ReplaceAfter = 10 * time.Second }},
	{"StopWithin", func(o *kvstore.Options) { o.StopWithin = time.Minute }},
	{"Weight", func(o *kvstore.Options) { o.Weight = 2 }},
	{"MemoryBytes", func(o *kvstore.Options) { o.MemoryBytes = 16 << 20 }},
}

// terminate is SIGTERM.
func (p *platform) terminate(c *kvtest.Cluster, i int) {
	t := &termination{c.Node(i).DB(), make(chan error, 1)}
	p.stopping[i] = t
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), p.grace)
		defer cancel()
		t.result <- t.db.Shutdown(ctx)
	}()
}

// exited waits for the end of a terminated instance.
func (p *platform) exited(c *kvtest.Cluster, i int) error {
	err := <-p.stopping[i].result
	p.stopping[i] = nil
	c.Stop(i)
	if !p.persistent {
		p.destroy(c, i)
	}
	return err
}

// destroy takes an instance away with its name and its disk.
func (p *platform) destroy(c *kvtest.Cluster, i int) {
	c.Retire(i)
	p.generation[i]++
	p.taken[i] = false
}

// failsLiveness is what /livez asks.
func failsLiveness(db *kvstore.DB) bool {
	now, cancel := context.WithCancel(context.Background())
	cancel()
	return errors.Is(db.Ready(now), kvstore.ErrReopen)
}

// supervise clears away the instances that have exited, and restarts those that ask for it.
func (s *sim) supervise() {
	p := s.platform
	for i, n := range s.Nodes() {
		switch t := p.stopping[i]; {
		case slices.ContainsFunc(s.harms, func(h *harm) bool { return h.end != nil && h.hits == process && slices.Contains(h.nodes, i) }):
		case t != nil && t.db != n.DB(): // another fault has restarted it
			p.stopping[i] = nil
		case t != nil && len(t.result) > 0:
			require.NoError(s.T, p.exited(s.Cluster, i), "%d\n%v\n%s", i, s.world, s.story(nil, 0, never))
			if p.persistent {
				s.startAgain(i)
			}
		case t == nil && n.Runs() && failsLiveness(n.DB()):
			s.Stop(i)
			s.startAgain(i)
		}
	}
}

func (s *sim) startAgain(i int) {
	s.harms = append(s.harms, &harm{fault: fault{name: "start", aftermath: redial}, nodes: []int{i}, from: s.Now(), to: s.Now()})
	s.Restart(i)
}

// busy reports whether an instance is stopping. p may be nil.
func (p *platform) busy() bool { return p != nil && p.stopping != [machines]*termination{} }

// inLongOutage reports whether a long outage has begun. It may outlast the grace period, and Shutdown then
// rightly fails. So no stop begins during one, as none begins during a stop.
func (s *sim) inLongOutage() bool {
	return slices.ContainsFunc(s.harms, func(h *harm) bool { return h.name == "long outage" && h.end != nil })
}

// startBeside starts an instance in the zone of machine i, and gives its machine. It gives -1 if none is free there.
func (s *sim) startBeside(i int, h *harm) int {
	for _, free := range s.dice.Perm(machines) {
		if !s.platform.taken[free] && free%s.zones == i%s.zones {
			h.note = fmt.Sprint("with a new instance at ", free)
			s.Restart(free)
			return free
		}
	}
	return -1
}

// deploy does not wait for the new instance to be ready, nor for earlier ones to have exited.
func deploy(s *sim, h *harm) func() {
	i, p := h.nodes[0], s.platform
	if p.stopping[i] != nil || s.inLongOutage() {
		return nil
	}
	replaced := p.persistent || s.startBeside(i, h) >= 0
	if !replaced {
		return nil
	}
	p.terminate(s.Cluster, i)
	return func() {}
}

// deploySetting is a deploy whose instance, and all that start later, have another setting.
func deploySetting(s *sim, h *harm) func() {
	p, changed := s.platform, oneOf(s.dice, settings...)
	p.deployed = append(p.deployed, changed)
	end := deploy(s, h)
	if end == nil {
		p.deployed = p.deployed[:len(p.deployed)-1]
		return nil
	}
	h.note += " and another " + changed.name
	return end
}

func scaleUp(s *sim, h *harm) func() {
	s.startBeside(h.nodes[0], h)
	return func() {}
}

// scaleDown ends several instances at once. It leaves three in each data centre, and one in each zone.
func scaleDown(s *sim, h *harm) func() {
	if s.inLongOutage() {
		return nil
	}
	p := s.platform
	staying := func(i, domains int) (n int) {
		for j := i % domains; j < machines; j += domains {
			if p.taken[j] && p.stopping[j] == nil {
				n++
			}
		}
		return n
	}
	h.nodes = nil
	for _, n := range someOf(s.dice, s.Running()) {
		if i := n.Index; p.stopping[i] == nil && staying(i, s.centres) > 3 && staying(i, s.zones) > 1 {
			p.terminate(s.Cluster, i)
			h.nodes = append(h.nodes, i)
		}
	}
	if h.nodes == nil {
		return nil
	}
	return func() {}
}

func loseMachine(s *sim, h *harm) func() {
	if !s.whole() {
		return nil
	}
	s.platform.destroy(s.Cluster, h.nodes[0])
	s.startBeside(h.nodes[0], h)
	return func() {}
}

// threeBeside draws three of the instances that run and stay in the data centre of machine i.
func (s *sim) threeBeside(i int) []int {
	beside := slices.DeleteFunc(s.dice.Perm(machines), func(j int) bool {
		return j%s.centres != i%s.centres || !s.Node(j).Runs() || s.platform.stopping[j] != nil
	})
	return beside[:min(len(beside), 3)]
}

// blueGreen starts several instances, and stops as many old ones, up to seconds apart.
func blueGreen(s *sim, h *harm) func() {
	if !s.calm() || s.platform.persistent {
		return nil
	}
	old := s.threeBeside(h.nodes[0])
	h.nodes = nil
	for _, i := range old {
		successor := s.startBeside(i, h)
		if successor >= 0 {
			h.nodes = append(h.nodes, i)
		}
	}
	for _, i := range h.nodes {
		time.Sleep(s.dice.upTo(2 * time.Second))
		s.platform.terminate(s.Cluster, i)
	}
	return func() {}
}

// rollBack deletes instances that have crashed, each as soon as the successor of the one before is healthy.
func rollBack(s *sim, h *harm) func() {
	if !s.calm() || !s.whole() || s.platform.persistent {
		return nil
	}
	h.nodes = s.threeBeside(h.nodes[0])
	for _, i := range h.nodes {
		s.platform.destroy(s.Cluster, i)
		successor := s.startBeside(i, h)
		for began := s.Now(); !s.stuck && s.Node(successor).DB().Health(s.T.Context()) != nil; time.Sleep(100*time.Millisecond + 13) {
			s.supervise()
			if s.Now()-began > 5*time.Minute {
				s.giveUp("the rollback hangs")
			}
		}
		if s.stuck {
			break
		}
	}
	return func() {}
}
