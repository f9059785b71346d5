package main

import (
	"context"
	"fmt"
	"time"

	"example.com/kvstore"
)

// This file contains the "released" suite, which compares this version with an earlier release. It uses only the
// API of 0.2.0, so that the benchmark can also be built against that release. See README.md.

const (
	// callUpdate calls Update on a random key with default options.
	callUpdate = "update"
	// updaters is the number of goroutines with which updateAll writes the keys.
	updaters = 64
)

// releasedSystem names the system whose nodes run the older kvstore build given with -released.
const releasedSystem = "released"

// releasedClient names the system whose nodes and client both run that build.
const releasedClient = "released-client"

func init() {
	systems[releasedSystem] = system{open: openKV(nil), released: true}
	suites["released"] = suite{
		workloads: []workload{
			{name: "update", mix: mix{Call: callUpdate}},
			{name: "get-updated", mix: mix{Gets: 100}, updated: true},
			{name: "get-updated-restarted", mix: mix{Gets: 100}, updated: true, restarted: true},
			{name: "put-plain"},
			{name: "get-plain", mix: mix{Gets: 100}},
		},
		systems: []string{"kvstore", releasedSystem},
		warm:    3 * time.Second, deadline: 5 * time.Second, measure: (*cluster).measureAfterUpdates,
	}
}

// measureAfterUpdates restarts the cluster if the workload requires it, and then runs measureSteady.
func (c *cluster) measureAfterUpdates(ctx context.Context, o options, w workload) (outcome, error) {
	if w.restarted {
		if err := c.restart(ctx); err != nil {
			return outcome{}, fmt.Errorf("restarting: %w", err)
		}
	}
	return c.measureSteady(ctx, o, w)
}

// restart closes all nodes, and starts them again in new processes.
func (c *cluster) restart(ctx context.Context) error {
	if _, err := runCommand(c.nodes, "close"); err != nil {
		return err
	}
	c.kill()
	for i, old := range c.nodes {
		p, err := startNode(ctx, old.config)
		if err != nil {
			return err
		}
		c.nodes[i] = p
	}
	if _, err := runCommand(c.nodes, "open"); err != nil {
		return err
	}
	_, err := runCommand(c.nodes, "ready")
	return err
}

// update writes the value of key i with DB.Update. It uses buf as scratch space.
func (l load) update(ctx context.Context, buf []byte, i int) error {
	n, ok := l.store.(kvNode)
	if !ok {
		return fmt.Errorf("this system has no %s", callUpdate)
	}
	_, err := n.db.Update(ctx, l.key(i), func(kvstore.Item) ([]byte, error) { return l.value(buf, i), nil })
	return err
}

// updateAll writes all keys with DB.Update.
func (l load) updateAll(ctx context.Context) error {
	return runConcurrently(updaters, func(updater int) error {
		for i := updater; i < l.keyCount; i += updaters {
			if err := retry(ctx, func() error { return l.update(ctx, nil, i) }); err != nil {
				return err
			}
		}
		return nil
	})
}
