package autoscale

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"example.com/kvstore"
	"example.com/kvstore/ring"
)

// This file has the rules. They do no I/O and read no clock.

// A node is a member that holds data.
type node struct {
	ring.Node
	load kvstore.Load
}

// judge tells what one measurement of a data centre with n replicas asks for: start, leave or rest.
func (p Policy) judge(nodes []node, n int) (want step, reason string) {
	least := max(p.Min, n)
	switch {
	case len(nodes) < least:
		return start, fmt.Sprintf("the minimum is %d nodes, not %d", least, len(nodes))
	case len(nodes) > max(p.Max, n):
		return leave, fmt.Sprintf("the maximum is %d nodes, not %d", p.Max, len(nodes))
	}
	var low []string
	for _, f := range p.figures() {
		switch value, known := f.over(nodes); {
		case value > f.High && len(nodes) < p.Max:
			return start, fmt.Sprintf("%s is %.4g, above %v", f.name, value, f.High)
		case value < f.Low && known:
			low = append(low, fmt.Sprintf("%s is %.4g, below %v", f.name, value, f.Low))
		}
	}
	if len(low) == len(p.figures()) && len(nodes) > least {
		return leave, strings.Join(low, "; ")
	}
	return rest, ""
}

// checkCalm fails if the cluster is in no state to take that step.
func checkCalm(s kvstore.Status, want step) error {
	if s.Change != nil {
		return fmt.Errorf("the members are changing, in epoch %d", s.Epoch)
	}
	for _, m := range s.Members {
		if !m.Standby && (m.State != "alive" || m.Stopping || m.Lacking > 0) {
			return fmt.Errorf("%s is down or lacks data", m.ID)
		}
	}
	for _, m := range s.Members {
		if want == leave && !m.SafeToStop {
			return fmt.Errorf("some keys have no quorum without %s", m.ID)
		}
	}
	return nil
}

func zoneSizes(nodes []node) map[string]int {
	sizes := map[string]int{}
	for _, n := range nodes {
		sizes[n.Zone]++
	}
	return sizes
}

// smallestZone is where a new node goes.
func smallestZone(nodes []node) string {
	sizes := zoneSizes(nodes)
	return slices.MinFunc(nodes, func(a, b node) int {
		return cmp.Or(sizes[a.Zone]-sizes[b.Zone], cmp.Compare(a.Zone, b.Zone))
	}).Zone
}

// nextToGo is a node of a largest zone; if possible one that was started here, since the others
// may be seeds.
func nextToGo(nodes []node) node {
	sizes := zoneSizes(nodes)
	ordered := func(n node) int {
		if strings.HasPrefix(n.ID, namePrefix) {
			return 1
		}
		return 0
	}
	return slices.MaxFunc(nodes, func(a, b node) int {
		return cmp.Or(sizes[a.Zone]-sizes[b.Zone], ordered(a)-ordered(b), len(a.ID)-len(b.ID), cmp.Compare(a.ID, b.ID))
	})
}
