package kvtest

import (
	"context"
	"maps"
	"math/rand/v2"
	"time"
)

// stormSkew is the largest clock offset that Storm sets. It keeps any two clocks within the default
// Options.MaxClockOffset of each other.
const stormSkew = 240 * time.Millisecond

// A faultInjector holds the state of one Storm call.
type faultInjector struct {
	*rand.Rand
	c *Cluster
	// isolated is the set of nodes that a partition or a cut link currently affects.
	isolated map[int]bool
	// flapping is the node whose links repeatedly go down and up, and flapsLeft the number of transitions that
	// remain.
	flapping, flapsLeft int
	// sick is the node whose disk has a DiskFault, or nil.
	sick *Node
}

// Storm injects random faults for the given duration:
//   - nodes crash, stop, freeze and restart
//   - partitions and one-way cuts appear and heal, and a node's links flap
//   - the name of a node that is down leads to another node
//   - clocks jump and drift within Options.MaxClockOffset
//   - disks become slow
//   - occasionally all nodes lose power at once
//   - with Options.LoseDisks, a node loses its disk, but only while all nodes have all their data
//   - with Options.FailDisks, one disk at a time has a DiskFault for a few seconds
//
// Most of the time, a majority of the nodes is unaffected. When Storm returns, all faults are healed and all nodes
// are running, but the cluster may still need Settle.
//
// The faults are determined by the cluster's seed and the number of earlier Storm calls.
func (c *Cluster) Storm(injectFaultsFor time.Duration) {
	c.T.Helper()
	s := &faultInjector{Rand: rand.New(rand.NewPCG(c.Seed, 0x5702+c.storms)), c: c, isolated: map[int]bool{}}
	c.storms++
	for end := c.Now() + injectFaultsFor; ; {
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
	s.endDiskFault()
	for i := range c.nodes {
		c.Skew(i, 0)
		c.SlowDisk(i, 0)
		if c.nodes[i].needsRestart() {
			c.Restart(i)
		}
	}
}

// Faults returns how many faults of each kind Storm has injected so far.
func (c *Cluster) Faults() (countByKind map[string]uint64) { return maps.Clone(c.faults) }

// injectRandomFault injects or heals one random fault. It returns the name of the injected fault, or "" if there is
// none.
func (s *faultInjector) injectRandomFault() (fault string) {
	c := s.c
	i := s.IntN(len(s.c.nodes))
	if c.o.LoseDisks && s.IntN(20) == 0 && c.nodes[i].Runs() && s.sick == nil && s.allNodesUpWithFullData() {
		c.Crash(i)
		c.LoseDisk(i)
		return "lost disk"
	}
	if c.o.FailDisks && s.IntN(8) == 0 {
		return s.toggleDiskFault(c.nodes[i])
	}
	switch p := s.IntN(100); {
	case p < 15:
		if c.nodes[i].Runs() && s.mayDisruptNode(i) {
			c.Crash(i)
			return "crash"
		}
		if next := (i + 1) % len(c.nodes); c.nodes[i].needsRestart() && c.nodes[next].Runs() {
			c.Redirect(i, next)
			return "stale name"
		}
	case p < 17:
		if s.flapsLeft == 0 && s.mayDisruptNode(i) {
			s.flapping = i
			s.flapsLeft = 2 * (2 + s.IntN(6))
			return "flapping"
		}
	case p < 22:
		if c.nodes[i].Runs() && c.nodes[i] != s.sick && s.mayDisruptNode(i) {
			c.Stop(i)
			return "stop"
		}
	case p < 45:
		for j := range c.nodes {
			if k := (i + j) % len(c.nodes); c.nodes[k].needsRestart() {
				s.restart(k)
				break
			}
		}
	case p < 55:
		if s.partitionMinority() {
			return "partition"
		}
	case p < 62:
		if j := s.IntN(len(c.nodes)); j != i && s.mayDisruptNode(i) {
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
		// Drift by at most 1 ms per second. The clock then needs at least 240 s to exceed stormSkew, the largest
		// offset that Storm should cause.
		c.Drift(i, int64(s.IntN(2001)-1000))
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

// restart starts node i, and makes its name lead to it again.
func (s *faultInjector) restart(i int) {
	if s.c.nodes[i] == s.sick {
		s.endDiskFault()
	}
	s.c.Redirect(i, i)
	s.c.Restart(i)
}

// toggleDiskFault ends the current disk fault. If there is none, it may give n a random one, whose name it returns.
func (s *faultInjector) toggleDiskFault(n *Node) (fault string) {
	if s.sick != nil {
		s.endDiskFault()
		return ""
	}
	if !n.Runs() || !s.mayDisruptNode(n.Index) {
		return ""
	}
	chosen := DiskFault(1 + s.IntN(len(diskFaultNames)-1))
	s.sick = n
	s.c.FailDisk(n.Index, chosen)
	return chosen.String()
}

// endDiskFault makes the sick node's disk healthy. If the fault may need a restart, it also crashes the node.
func (s *faultInjector) endDiskFault() {
	n := s.sick
	if n == nil {
		return
	}
	s.sick = nil
	if active := n.diskFault.Load(); active != nil && active.fault.NeedsRestart() && n.Runs() {
		s.c.Crash(n.Index)
	}
	s.c.FailDisk(n.Index, DiskHealthy)
}

// toggleFlappingNode disconnects or reconnects the flapping node, if there is one.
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

// allNodesUpWithFullData reports whether all nodes are running and have all of their data.
func (s *faultInjector) allNodesUpWithFullData() bool {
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

// powerCycleAllNodes crashes all nodes at once, and restarts them within a second.
func (s *faultInjector) powerCycleAllNodes() {
	for i, n := range s.c.nodes {
		if n.Runs() {
			s.c.Crash(i)
		}
	}
	time.Sleep(time.Duration(s.Int64N(int64(time.Second))))
	for i, n := range s.c.nodes {
		if n.needsRestart() {
			s.restart(i)
		}
	}
}

// partitionMinority isolates a random minority of the nodes if mayDisruptNode allows it, and reports whether it did.
func (s *faultInjector) partitionMinority() (injected bool) {
	if len(s.c.nodes) < 3 {
		return false // A minority needs a cluster of at least three nodes.
	}
	order := s.Perm(len(s.c.nodes))
	minority := order[:1+s.IntN((len(order)-1)/2)]
	for _, i := range minority {
		if !s.mayDisruptNode(i) {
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

// mayDisruptNode reports whether Storm may inject a fault into node i. It returns true if a majority of the nodes would
// stay healthy. Otherwise it returns true with a probability of 5%.
func (s *faultInjector) mayDisruptNode(i int) bool {
	harmed := 1
	all := 0
	for j, n := range s.c.nodes {
		if n.spare {
			continue
		}
		all++
		if j != i && (!n.Runs() || s.isolated[j] || n == s.sick) {
			harmed++
		}
	}
	return harmed <= (all-1)/2 || s.IntN(20) == 0
}

// needsRestart reports whether Storm should start the node because it is down. Spare nodes are meant to stay down.
func (n *Node) needsRestart() bool { return !n.Runs() && !n.spare }
