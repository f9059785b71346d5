package autoscale

import (
	"fmt"
	"time"

	"example.com/kvstore"
)

// A loadTrend is what all measurements of a data centre have asked for since some time.
type loadTrend struct {
	want   orderStep
	reason string
	since  time.Time

	measurements int
	sums         map[[2]string]float64 // by figure and node
}

// updateTrend gives the trend after a measurement that began at some time. t may be nil.
func (p Policy) updateTrend(t *loadTrend, began time.Time, nodes []nodeLoad, n int) *loadTrend {
	want, reason := p.recommendStep(nodes, n)
	if t == nil || t.want != want {
		t = &loadTrend{want: want, since: began, sums: map[[2]string]float64{}}
	}
	t.reason = reason
	t.measurements++
	for _, f := range p.enabledMetrics() {
		for _, n := range nodes {
			t.sums[[2]string{f.name, n.ID}] += f.read(n.load)
		}
	}
	return t
}

// checkRemainingCapacity fails if a plan would push a node above a band, so that the cluster would grow again.
// It takes a node's load to be in proportion to its partitions. It goes by the whole trend, since
// some single measurement would pass sooner or later.
func (p Policy) checkRemainingCapacity(t *loadTrend, plan kvstore.Plan) error {
	for _, f := range p.enabledMetrics() {
		for _, m := range plan.Members {
			mean := t.sums[[2]string{f.name, m.ID}] / float64(t.measurements)
			if mean*float64(m.After)/float64(max(m.Before, 1)) > f.High {
				return fmt.Errorf("with one node less, %s of %s would be above %v", f.name, m.ID, f.High)
			}
		}
	}
	return nil
}
