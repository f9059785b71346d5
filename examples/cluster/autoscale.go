package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"example.com/kvstore"
)

// Requests a second for each node that there should be. A request makes about three calls, so
// these are well outside the band.
const quietRate, busyRate = 4, 60

// scalingTimeout bounds how long the cluster may take to follow the load.
const scalingTimeout = 5 * time.Minute

// autoscaleScript only sets the load. The nodes do the rest: see service_autoscale.go.
func (t *tour) autoscaleScript() []scriptStep {
	few := t.settings.nodes
	many := t.settings.nodes + extraNodes
	return []scriptStep{
		{"start", t.start},
		{"store", t.storeKeys},
		{"rise", func(ctx context.Context) (string, error) { return t.runLoadUntilScaled(ctx, many*busyRate, many) }},
		{"fall", func(ctx context.Context) (string, error) { return t.runLoadUntilScaled(ctx, few*quietRate, few) }},
		{"verify", t.verifyKeys},
	}
}

// runLoadUntilScaled sends so many requests a second until the cluster has so many nodes.
func (t *tour) runLoadUntilScaled(ctx context.Context, rate, nodes int) (string, error) {
	t.load = t.startLoad(ctx, rate)
	defer t.load.stop()
	t.note("the load is now %s requests/s; a node should have %v to %v calls/s", formatCount(rate), targetCallRate.Low, targetCallRate.High)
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
		t.noteRateLimited("%s", formatLoads(loads, r.Status.Change))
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
