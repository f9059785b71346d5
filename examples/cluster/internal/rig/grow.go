package rig

import (
	"context"
	"fmt"
	"strings"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/ring"
)

const (
	// extraNodes is the number of nodes that -grow and -autoscale add and then remove.
	extraNodes = 3
	// growRate is the background load of the -grow demo, in requests per second.
	growRate = 1000
	// changeTimeout limits a demo step that moves data.
	changeTimeout = 20 * time.Minute
)

func (t *demoRun) scriptForGrowDemo() []scriptStep {
	return []scriptStep{
		{"start", t.startCluster},
		{"store", t.storeKeys},
		{"grow", t.addNodes},
		{"lose a disk", t.loseDisk},
		{"shrink", t.removeNodes},
		{"verify", t.verifyKeys},
	}
}

// addNodes starts the background load, and adds extraNodes nodes in one membership change.
func (t *demoRun) addNodes(ctx context.Context) (string, error) {
	t.load = t.startLoad(ctx, growRate)
	var c kvstore.Change
	added := t.nodes[t.settings.nodes:]
	for _, n := range added {
		c.Add = append(c.Add, ring.Node{ID: n.config.ID, Weight: 1})
	}
	progress, err := t.changeMembers(ctx, t.nodes[0], c, added)
	return fmt.Sprintf("%d nodes, with %v: %v", len(t.nodes), added, progress), err
}

// loseDisk kills a node, restarts it with an empty directory, and waits until it has recovered its data.
func (t *demoRun) loseDisk(ctx context.Context) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	n := t.nodes[victim]
	if err := n.killAndWipe(); err != nil {
		return "", err
	}
	t.showMessage("%v got SIGKILL, and its directory is deleted", n)
	if err := t.startAndAwaitReady(ctx, n); err != nil {
		return "", err
	}
	admitted := time.Now()
	t.showMessage("%v is admitted in its place", n)
	for {
		r, err := n.fetchStatus(ctx)
		if err != nil {
			return "", err
		}
		lacking := 0
		for _, m := range r.Status.Members {
			lacking += m.Lacking
		}
		if lacking == 0 {
			healed := time.Since(admitted)
			grown := t.progress.stepDuration("grow")
			return fmt.Sprintf("%v has its data back: %s records from the other owners, %s after its admission; "+
				"that is %.2f times the %s of grow",
				n, formatCount(int(r.Metrics.ExchangedReceived)), formatSeconds(healed),
				healed.Seconds()/grown.Seconds(), formatSeconds(grown)), nil
		}
		t.showMessageRateLimited("%s replicas lack data, %s partitions are at risk", formatCount(lacking), formatCount(r.Status.AtRisk))
		if err := sleep(ctx, paintInterval); err != nil {
			return "", err
		}
	}
}

// removeNodes removes the oldest nodes. If the demo started with three nodes, none of the original nodes remains.
func (t *demoRun) removeNodes(ctx context.Context) (string, error) {
	var c kvstore.Change
	removed := t.nodes[:extraNodes]
	for _, n := range removed {
		c.Remove = append(c.Remove, n.config.ID)
		n.setStateAndGetProcess(stateLeaving)
	}
	progress, err := t.changeMembers(ctx, t.nodes[extraNodes], c, nil)
	if err != nil {
		return "", err
	}
	return fmt.Sprintf("%d nodes, without %v: %v", t.settings.nodes, c.Remove, progress), stopNodes(removed)
}

// startAndAwaitReady starts a node with an empty directory, and waits until it serves.
func (t *demoRun) startAndAwaitReady(ctx context.Context, n *node) error {
	if err := n.start(ctx); err != nil {
		return err
	}
	return n.awaitReady(ctx)
}

// changeMembers shows the plan for a membership change, and asks the coordinator node to run it. It starts the
// added nodes once the change has begun.
func (t *demoRun) changeMembers(
	ctx context.Context, coordinator *node, c kvstore.Change, added []*node,
) (last kvstore.Progress, err error) {
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	plan, err := t.client.Plan(ctx, c)
	if err != nil {
		return last, err
	}
	for line := range strings.Lines("plan " + plan.String()) {
		t.showMessage("%s", strings.TrimSuffix(line, "\n"))
	}
	for progress, err := range t.client.Node(coordinator.config.ID).Change(ctx, c) {
		if err != nil {
			return last, coordinator.withLogTail(err)
		}
		if err := forEachNodeInParallel(added, func(n *node) error { return t.startAndAwaitReady(ctx, n) }); err != nil {
			return last, err
		}
		added = nil
		last = progress
		if last.Total > 0 {
			t.showMessageRateLimited("%v", last)
		}
	}
	return last, nil
}
