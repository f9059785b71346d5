package scaletest

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// traffic is bytes sent a second.
type traffic struct {
	mean    [protocols]int
	busiest int
}

// measure does something and lets the rest of a period pass.
func (w *world) measure(period time.Duration, do func()) (tr traffic) {
	began, nodes, seconds := w.now, slices.Clone(w.nodes), int(period.Seconds())
	for _, n := range nodes {
		clear(n.sent[:])
	}
	do()
	require.Less(w.t, w.now.Sub(began), period)
	w.run(period - w.now.Sub(began))
	for _, n := range nodes {
		tr.busiest = max(tr.busiest, sum(n.sent)/seconds)
		for p, bytes := range n.sent {
			tr.mean[p] += bytes
		}
	}
	for p := range tr.mean {
		tr.mean[p] /= len(nodes) * seconds
	}
	return tr
}

func sum(bytes [protocols]int) int { return bytes[ofGossip] + bytes[ofEpochs] + bytes[ofSurveys] }

// What a node sends for gossip and surveys stays below one bound at all sizes. A change
// costs each node a few copies of the epoch, most of which the driver sends.
func TestTraffic(t *testing.T) {
	for _, nodes := range sized([]int{25}, []int{25, 50}, []int{25, 50, 100, 200, 400}) {
		w := newWorld(t, 1, nodes, 4096)
		w.run(30 * time.Second)
		rest := w.measure(10*time.Second, func() {})
		join := w.measure(time.Minute, w.join)
		t.Logf("%3d nodes, bytes a node and second: at rest %d; in a minute with a join, gossip %d, epochs %d, surveys %d, the busiest node %d",
			nodes, sum(rest.mean), join.mean[ofGossip], join.mean[ofEpochs], join.mean[ofSurveys], join.busiest)
		require.Less(t, max(sum(rest.mean), join.mean[ofGossip]), 4000)
		require.Less(t, join.mean[ofSurveys], 100)
		epoch, _ := w.newest.AppendBinary(nil)
		require.Less(t, 60*join.mean[ofEpochs], 15*len(epoch))
	}
}
