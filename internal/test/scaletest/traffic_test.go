//go:build system || invariants

package scaletest

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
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

// What a node sends stays below one bound at all sizes, and for epochs it does not grow.
// Only the first epoch of format 2 is sent whole, once in the life of a cluster.
func TestTraffic(t *testing.T) {
	effort.SkipInQuickRun(t)
	bound := 600 // for epochs; then what the smallest cluster took
	for i, nodes := range effort.ChooseByLevel([]int{25}, []int{25, 50}, []int{25, 50, 100, 200, 400}) {
		w := newWorld(t, 1, nodes, 4096)
		w.run(30 * time.Second)
		rest := w.measure(10*time.Second, func() {})
		first := w.measure(time.Minute, w.join)
		join := w.measure(time.Minute, w.join)
		t.Logf("%3d nodes, bytes a node and second: at rest %d; in a minute with a join, gossip %d, epochs %d, surveys %d, the busiest node %d; epochs of the first join %d",
			nodes, sum(rest.mean), join.mean[ofGossip], join.mean[ofEpochs], join.mean[ofSurveys], join.busiest, first.mean[ofEpochs])
		require.Less(t, max(sum(rest.mean), first.mean[ofGossip], join.mean[ofGossip]), 4000)
		require.Less(t, join.mean[ofSurveys], 100)
		require.LessOrEqual(t, join.mean[ofEpochs], bound)
		if i == 0 {
			bound = join.mean[ofEpochs]
		}
		epoch, _ := w.newest.AppendBinary(nil)
		require.Less(t, 60*(first.mean[ofEpochs]-join.mean[ofEpochs]), 4*len(epoch))
	}
}
