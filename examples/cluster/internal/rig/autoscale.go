package rig

import (
	"context"
	"fmt"
	"strings"
	"time"

	"example.com/kvstore"
)

// quietRate makes the cluster shrink, and busyRate makes it grow. Both are in client requests per second per node.
// A request causes about three calls on the nodes, which puts the rates well below and well above the autoscaler's
// target range.
const quietRate, busyRate = 4, 60

// scalingTimeout limits how long the cluster may take to adapt to the load.
const scalingTimeout = 5 * time.Minute

// scriptForAutoscaleDemo returns the steps of the -autoscale demo. They only set the load, and the nodes scale themselves.
// See autoscaler.go.
func (t *demoRun) scriptForAutoscaleDemo() []scriptStep {
	few := t.settings.nodes
	many := t.settings.nodes + extraNodes
	return []scriptStep{
		{"start", t.startCluster},
		{"store", t.storeKeys},
		{"rise", func(ctx context.Context) (string, error) { return t.runLoadUntilScaled(ctx, many*busyRate, many) }},
		{"fall", func(ctx context.Context) (string, error) { return t.runLoadUntilScaled(ctx, few*quietRate, few) }},
		{"verify", t.verifyKeys},
	}
}

// runLoadUntilScaled sends rate requests per second until the cluster has the given number of nodes.
func (t *demoRun) runLoadUntilScaled(ctx context.Context, rate, nodes int) (string, error) {
	t.load = t.startLoad(ctx, rate)
	defer t.load.stop()
	t.showMessage("the load is now %s requests/s; a node should have %v to %v calls/s", formatCount(rate), targetCallRate.Low, targetCallRate.High)
	ctx, cancel := context.WithTimeout(ctx, scalingTimeout)
	defer cancel()
	for first, members := t.nodes[0], 0; ; {
		var loads []kvstore.Load
		_, p := first.state()
		if err := getJSON(ctx, p.API+"/loads", &loads); err != nil {
			return "", first.withLogTail(fmt.Errorf("with %d nodes of %d: %w", members, nodes, err))
		}
		r, err := first.fetchStatus(ctx)
		if err != nil {
			return "", err
		}
		t.showMessageRateLimited("%s", formatLoads(loads, r.Status.Change))
		members = len(r.Status.Members)
		if members == nodes && r.Status.Change == nil && t.cloud.runningNodes() == nodes {
			return fmt.Sprintf("%d nodes at %s requests/s", nodes, formatCount(rate)), nil
		}
	}
}

func formatLoads(loads []kvstore.Load, change *kvstore.Progress) string {
	var calls []string
	var cpu float64
	var delay time.Duration
	for _, l := range loads {
		calls = append(calls, formatCount(int(l.Calls)))
		cpu = max(cpu, l.CPU)
		delay = max(delay, l.QueueDelay)
	}
	line := fmt.Sprintf("calls/s %s; at most %.0f%% CPU, %s delay", strings.Join(calls, " "), 100*cpu, formatMillis(delay))
	if change != nil && change.Total > 0 {
		line += "; " + change.String()
	}
	return line
}
