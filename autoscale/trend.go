package autoscale

import (
	"fmt"
	"time"

	"example.com/kvstore"
)

// A loadTrend is a series of consecutive load measurements of a data centre that all recommend the same action:
// grow, shrink or do nothing.
type loadTrend struct {
	want   scalingStep
	reason string
	since  time.Time

	measurements int
	sums         map[[2]string]float64 // keyed by metric name and node ID
}

// updateTrend adds a load measurement to the trend t, and returns the trend. All measurements in a trend recommend
// the same scaling action, so a different recommendation starts a new trend. t may be nil.
func (p Policy) updateTrend(t *loadTrend, began time.Time, nodes []nodeLoad, replicas int) *loadTrend {
	want, reason := p.recommendStep(nodes, replicas)
	if t == nil || t.want != want {
		t = &loadTrend{want: want, since: began, sums: map[[2]string]float64{}}
	}
	t.reason = reason
	t.measurements++
	for _, f := range p.enabledMetrics() {
		for _, replicas := range nodes {
			t.sums[[2]string{f.name, replicas.ID}] += f.read(replicas.load)
		}
	}
	return t
}

// checkCapacityAfterRemoval returns an error if the planned removal would push a remaining node's load above its
// target range, which would make the cluster grow again.
//
// It assumes that a node's load is proportional to its number of partitions. It averages the measurements in t, so
// that a brief dip in load cannot permit the removal.
func (p Policy) checkCapacityAfterRemoval(t *loadTrend, plan kvstore.Plan) error {
	for _, f := range p.enabledMetrics() {
		for _, m := range plan.Members {
			mean := t.sums[[2]string{f.name, m.ID}] / float64(t.measurements)
			if mean*float64(m.After)/float64(max(m.Before, 1)) > f.High {
				return fmt.Errorf("with one node fewer, %s of %s would be above %v", f.name, m.ID, f.High)
			}
		}
	}
	return nil
}
