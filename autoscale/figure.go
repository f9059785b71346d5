package autoscale

import (
	"slices"

	"example.com/kvstore"
)

// A figure is one measure of load, with its band.
type figure struct {
	Band
	name    string
	of      func(kvstore.Load) float64 // negative if it is not known
	share   bool                       // it is at most 1
	highest bool                       // the highest counts, not the mean
}

// figures are those that have a band.
func (p Policy) figures() []figure {
	return slices.DeleteFunc([]figure{
		{Band: p.Calls, name: "Calls", of: func(l kvstore.Load) float64 { return l.Calls }},
		{Band: p.Bytes, name: "Bytes", of: func(l kvstore.Load) float64 { return l.Bytes }},
		{Band: p.CPU, name: "CPU", of: func(l kvstore.Load) float64 { return l.CPU }, share: true},
		{Band: p.QueueDelay, name: "QueueDelay", of: func(l kvstore.Load) float64 { return l.QueueDelay.Seconds() }},
		{Band: p.Disk, name: "Disk", of: diskShare, share: true, highest: true},
	}, func(f figure) bool { return f.Band == Band{} })
}

func diskShare(l kvstore.Load) float64 {
	if l.FreeBytes < 0 {
		return -1
	}
	return 1 - float64(l.FreeBytes)/max(float64(l.UsedBytes)+float64(l.FreeBytes), 1)
}

// over gives the figure of several nodes. Unless it is known of all, that is a lower bound.
func (f figure) over(nodes []node) (value float64, known bool) {
	var sum, least, most float64
	for _, n := range nodes {
		v := f.of(n.load)
		sum = sum + max(v, 0)
		least = min(least, v)
		most = max(most, v)
	}
	if f.highest {
		return most, least == 0
	}
	return sum / float64(len(nodes)), least == 0
}
