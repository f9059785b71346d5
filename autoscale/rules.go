package autoscale

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"example.com/kvstore"
	"example.com/kvstore/ring"
)

// This file contains the scaling rules. They do no I/O and read no clock.

// A nodeLoad is a data-owning member together with its measured load.
type nodeLoad struct {
	ring.Node
	load kvstore.Load
}

// recommendStep decides from one load measurement whether a data centre should grow (stepStart), shrink (stepLeave)
// or keep its size (stepIdle).
func (p Policy) recommendStep(nodes []nodeLoad, replicas int) (want scalingStep, reason string) {
	minNodes := max(p.Min, replicas)
	switch {
	case len(nodes) < minNodes:
		return stepStart, fmt.Sprintf("the minimum is %d nodes, not %d", minNodes, len(nodes))
	case len(nodes) > max(p.Max, replicas):
		return stepLeave, fmt.Sprintf("the maximum is %d nodes, not %d", p.Max, len(nodes))
	}
	var low []string
	for _, f := range p.enabledMetrics() {
		switch value, known := f.aggregate(nodes); {
		case value > f.High && len(nodes) < p.Max:
			return stepStart, fmt.Sprintf("%s is %.4g, above %v", f.name, value, f.High)
		case value < f.Low && known:
			low = append(low, fmt.Sprintf("%s is %.4g, below %v", f.name, value, f.Low))
		}
	}
	if len(low) == len(p.enabledMetrics()) && len(nodes) > minNodes {
		return stepLeave, strings.Join(low, "; ")
	}
	return stepIdle, ""
}

// checkClusterStable returns an error if a membership change or an unhealthy member makes the wanted step unsafe.
func checkClusterStable(s kvstore.Status, want scalingStep) error {
	if s.Change != nil {
		return fmt.Errorf("the members are changing, in epoch %d", s.Epoch)
	}
	for _, m := range s.Members {
		if !m.Standby && (m.State != "alive" || m.Stopping || m.Lacking > 0) {
			return fmt.Errorf("%s is down or lacks data", m.ID)
		}
	}
	for _, m := range s.Members {
		if want == stepLeave && !m.SafeToStop {
			return fmt.Errorf("some keys have no quorum without %s", m.ID)
		}
	}
	return nil
}

// checkNotOverloaded returns an error if a member has lately refused writes, or keeps refusing calls. Refusals cause little
// load, so the metrics of an overloaded cluster can be below their bands.
func checkNotOverloaded(s kvstore.Status) error {
	if slices.ContainsFunc(s.Problems, func(p kvstore.Problem) bool { return p.Condition == "overloaded" }) {
		return errors.New("the cluster is overloaded and is refusing calls")
	}
	return nil
}

func zoneSizes(nodes []nodeLoad) map[string]int {
	sizes := map[string]int{}
	for _, n := range nodes {
		sizes[n.Zone]++
	}
	return sizes
}

// smallestZone returns the zone with the fewest nodes, where the next node is added.
func smallestZone(nodes []nodeLoad) string {
	sizes := zoneSizes(nodes)
	return slices.MinFunc(nodes, func(a, b nodeLoad) int {
		return cmp.Or(sizes[a.Zone]-sizes[b.Zone], cmp.Compare(a.Zone, b.Zone))
	}).Zone
}

// pickNodeToRemove returns a node from the largest zone. It prefers nodes that this package started, because the
// others may be seeds.
func pickNodeToRemove(nodes []nodeLoad) nodeLoad {
	sizes := zoneSizes(nodes)
	autoStarted := func(n nodeLoad) int {
		if strings.HasPrefix(n.ID, namePrefix) {
			return 1
		}
		return 0
	}
	return slices.MaxFunc(nodes, func(a, b nodeLoad) int {
		return cmp.Or(sizes[a.Zone]-sizes[b.Zone], autoStarted(a)-autoStarted(b), len(a.ID)-len(b.ID), cmp.Compare(a.ID, b.ID))
	})
}
