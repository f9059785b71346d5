package autoscale

import (
	"slices"

	"example.com/kvstore"
)

// A loadMetric is one measure of load, such as CPU, together with its target range.
type loadMetric struct {
	Band
	name string
	// read extracts the metric from a node's load. The result is negative if it is unknown.
	read func(kvstore.Load) float64
	// isFraction is set if the metric ranges from 0 to 1.
	isFraction bool
	// useMax is set if scaling follows the highest value among the nodes instead of their mean.
	useMax bool
}

// enabledMetrics returns the metrics for which the policy sets a Band.
func (p Policy) enabledMetrics() []loadMetric {
	return slices.DeleteFunc([]loadMetric{
		{Band: p.Calls, name: "Calls", read: func(l kvstore.Load) float64 { return l.Calls }},
		{Band: p.Bytes, name: "Bytes", read: func(l kvstore.Load) float64 { return l.Bytes }},
		{Band: p.CPU, name: "CPU", read: func(l kvstore.Load) float64 { return l.CPU }, isFraction: true},
		{Band: p.QueueDelay, name: "QueueDelay", read: func(l kvstore.Load) float64 { return l.QueueDelay.Seconds() }},
		{Band: p.Disk, name: "Disk", read: diskUsedFraction, isFraction: true, useMax: true},
	}, func(f loadMetric) bool { return f.Band == Band{} })
}

func diskUsedFraction(l kvstore.Load) float64 {
	if l.FreeBytes < 0 {
		return -1
	}
	return 1 - float64(l.FreeBytes)/max(float64(l.UsedBytes)+float64(l.FreeBytes), 1)
}

// aggregate returns the mean or maximum of the metric over nodes. If any node's value is unknown, known is false
// and value is a lower bound.
func (f loadMetric) aggregate(nodes []nodeLoad) (value float64, known bool) {
	var sum, lowest, highest float64
	for _, n := range nodes {
		v := f.read(n.load)
		sum = sum + max(v, 0)
		lowest = min(lowest, v)
		highest = max(highest, v)
	}
	if f.useMax {
		return highest, lowest == 0
	}
	return sum / float64(len(nodes)), lowest == 0
}
