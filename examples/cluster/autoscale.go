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

// maxScaling bounds how long the cluster may take to follow the load.
const maxScaling = 5 * time.Minute

// autoscaleScript only sets the load. The nodes do the rest: see service_autoscale.go.
func (t *tour) autoscaleScript() []action {
	few := t.settings.nodes
	many := t.settings.nodes + extraNodes
	return []action{
		{"start", t.start},
		{"store", t.storeKeys},
		{"rise", func(ctx context.Context) (string, error) { return t.offer(ctx, many*busyRate, many) }},
		{"fall", func(ctx context.Context) (string, error) { return t.offer(ctx, few*quietRate, few) }},
		{"verify", t.verifyKeys},
	}
}

// offer sends so many requests a second until the cluster has so many nodes.
func (t *tour) offer(ctx context.Context, rate, nodes int) (string, error) {
	t.load = t.startLoad(ctx, rate)
	defer t.load.stop()
	t.note("the load is now %s requests/s; a node should have %v to %v calls/s", count(rate), band.Low, band.High)
	ctx, cancel := context.WithTimeout(ctx, maxScaling)
	defer cancel()
	for first, members := t.nodes[0], 0; ; {
		var loads []kvstore.Load
		_, p := first.state()
		if err := fetch(ctx, p.API+"/loads", &loads); err != nil {
			return "", first.explain(fmt.Errorf("with %d nodes of %d: %w", members, nodes, err))
		}
		r, err := first.report(ctx)
		if err != nil {
			return "", err
		}
		t.noteAtTimes("%s", describe(loads, r.Status.Change))
		members = len(r.Status.Members)
		if members == nodes && r.Status.Change == nil && t.cloud.running() == nodes {
			return fmt.Sprintf("%d nodes at %s requests/s", nodes, count(rate)), nil
		}
	}
}

func describe(loads []kvstore.Load, change *kvstore.Progress) string {
	var calls []string
	var cpu float64
	var delay time.Duration
	for _, l := range loads {
		calls = append(calls, count(int(l.Calls)))
		cpu = max(cpu, l.CPU)
		delay = max(delay, l.QueueDelay)
	}
	line := fmt.Sprintf("calls/s %s; at most %.0f%% CPU, %s delay", strings.Join(calls, " "), 100*cpu, millis(delay))
	if change != nil && change.Total > 0 {
		line += "; " + change.String()
	}
	return line
}
