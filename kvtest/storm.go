package kvtest

import (
	"context"
	"maps"
	"math/rand/v2"
	"time"
)

// Clocks stay within this of the true time in a Storm, so within the default
// Options.MaxClockOffset of each other.
const stormSkew = 240 * time.Millisecond

// A faultInjector is what Storm knows of the damage done.
type faultInjector struct {
	*rand.Rand
	c *Cluster
	// isolated are the nodes behind a partition or a cut.
	isolated map[int]bool
	// flapping is the node whose links go down and come back, for so many flaps more.
	flapping, flapsLeft int
}

// Storm lets faults happen for d: nodes crash, stop and come back, partitions
// and one-way cuts come and go, the links of a node flap, clocks are set and drift
// within what Options.MaxClockOffset allows, disks are slow, nodes freeze, and now and
// then the power fails everywhere at once. With Options.LoseDisks nodes come back without their
// disks, too, each not before the last one is whole again. Most of the time a majority of the nodes is
// unharmed. Afterwards all faults are healed and all nodes run, though they may
// not be Settled yet.
//
// The seed of the cluster, and how many storms there were, decide everything.
func (c *Cluster) Storm(d time.Duration) {
	c.T.Helper()
	s := &faultInjector{Rand: rand.New(rand.NewPCG(c.Seed, 0x5702+c.storms)), c: c, isolated: map[int]bool{}}
	c.storms++
	for end := c.Now() + d; ; {
		pause := time.Duration(s.ExpFloat64() * float64(400*time.Millisecond))
		if c.Now()+pause >= end {
			time.Sleep(end - c.Now())
			break
		}
		time.Sleep(pause)
		s.toggleFlappingNode()
		if fault := s.injectRandomFault(); fault != "" {
			c.faults[fault]++
		}
	}
	c.Heal()
	for i := range c.nodes {
		c.Skew(i, 0)
		c.SlowDisk(i, 0)
		if c.nodes[i].needsRestart() {
			c.Restart(i)
		}
	}
}

// Faults counts the faults of all storms so far, by their names.
func (c *Cluster) Faults() map[string]uint64 { return maps.Clone(c.faults) }

// injectRandomFault makes one fault and gives its name, or heals.
func (s *faultInjector) injectRandomFault() (fault string) {
	c, i := s.c, s.IntN(len(s.c.nodes))
	if c.o.LoseDisks && s.IntN(20) == 0 && c.nodes[i].Runs() && s.allNodesComplete() {
		c.Crash(i)
		c.LoseDisk(i)
		return "lost disk"
	}
	switch p := s.IntN(100); {
	case p < 15:
		if c.nodes[i].Runs() && s.mayDisrupt(i) {
			c.Crash(i)
			return "crash"
		}
	case p < 17:
		if s.flapsLeft == 0 && s.mayDisrupt(i) {
			s.flapping, s.flapsLeft = i, 2*(2+s.IntN(6))
			return "flapping"
		}
	case p < 22:
		if c.nodes[i].Runs() && s.mayDisrupt(i) {
			c.Stop(i)
			return "stop"
		}
	case p < 45:
		for j := range c.nodes {
			if k := (i + j) % len(c.nodes); c.nodes[k].needsRestart() {
				c.Restart(k)
				break
			}
		}
	case p < 55:
		if s.partitionMinority() {
			return "partition"
		}
	case p < 62:
		if j := s.IntN(len(c.nodes)); j != i && s.mayDisrupt(i) {
			s.isolated[i] = true
			c.Cut(i, j)
			return "one-way cut"
		}
	case p < 75:
		clear(s.isolated)
		c.Heal()
	case p < 82:
		c.Skew(i, time.Duration(s.Int64N(int64(2*stormSkew)))-stormSkew)
		return "skew"
	case p < 86:
		c.Skew(i, 0)
		c.Drift(i, int64(s.IntN(2001)-1000)) // 240 s to reach the bound
		return "drift"
	case p < 92:
		c.SlowDisk(i, time.Duration(s.Int64N(int64(50*time.Millisecond))))
		return "slow disk"
	case p < 96:
		c.SlowDisk(i, 0)
	case p < 97:
		s.powerCycleAllNodes()
		return "blackout"
	default:
		c.Freeze(i, time.Duration(s.Int64N(int64(3*time.Second))))
		return "freeze"
	}
	return ""
}

// toggleFlappingNode takes the node that flaps away from the others, or back to them.
func (s *faultInjector) toggleFlappingNode() {
	if s.flapsLeft == 0 {
		return
	}
	s.flapsLeft--
	clear(s.isolated)
	if s.flapsLeft%2 == 0 {
		s.c.Heal()
		return
	}
	s.isolated[s.flapping] = true
	s.c.Partition([]int{s.flapping})
}

// allNodesComplete reports whether all nodes run and have all of their data.
func (s *faultInjector) allNodesComplete() bool {
	for _, n := range s.c.nodes {
		if n.spare {
			continue
		}
		db := n.DB()
		if db == nil || db.Metrics().Incomplete > 0 {
			return false
		}
		if status, err := db.Status(context.Background()); err != nil || !status.Ready || len(status.Members) > len(s.c.Running()) {
			return false
		}
	}
	return true
}

// powerCycleAllNodes cuts the power of all nodes at once, for a moment.
func (s *faultInjector) powerCycleAllNodes() {
	for i, n := range s.c.nodes {
		if n.Runs() {
			s.c.Crash(i)
		}
	}
	time.Sleep(time.Duration(s.Int64N(int64(time.Second))))
	for i, n := range s.c.nodes {
		if n.needsRestart() {
			s.c.Restart(i)
		}
	}
}

// partitionMinority separates some nodes from the others, if a majority stays.
func (s *faultInjector) partitionMinority() bool {
	order := s.Perm(len(s.c.nodes))
	minority := order[:1+s.IntN((len(order)-1)/2)]
	for _, i := range minority {
		if !s.mayDisrupt(i) {
			return false
		}
	}
	clear(s.isolated)
	for _, i := range minority {
		s.isolated[i] = true
	}
	s.c.Partition(minority)
	return true
}

// mayDisrupt reports whether a majority stays unharmed when node i is not. Now and
// then it does not matter.
func (s *faultInjector) mayDisrupt(i int) bool {
	harmed, all := 1, 0
	for j, n := range s.c.nodes {
		if n.spare {
			continue
		}
		all++
		if j != i && (!n.Runs() || s.isolated[j]) {
			harmed++
		}
	}
	return harmed <= (all-1)/2 || s.IntN(20) == 0
}

// needsRestart reports whether the node should run and does not.
func (n *Node) needsRestart() bool { return !n.Runs() && !n.spare }
