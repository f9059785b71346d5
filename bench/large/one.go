package main

import (
	"context"
	"time"
)

// rewrittenKeys is the number of keys that are overwritten just before the kill, so that there is a WAL to replay.
const rewrittenKeys = 500_000

// measureOneNode fills a single node and measures Open and gets, first after a clean Close and then after a kill.
func (r *run) measureOneNode(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	p, err := r.loadProgress()
	if err != nil {
		return err
	}
	n, err := r.startNode(ctx, "n1")
	if err != nil {
		return err
	}
	defer n.kill()
	if p.Keys < min(r.bulk, r.keys) {
		if _, err := r.bulkFill(ctx, p, n); err != nil {
			return err
		}
		return r.measureOneNode(ctx)
	}
	if err := r.fill(ctx, p, n); err != nil {
		return err
	}
	began := time.Now()
	cpu := n.usage().cpu
	if err := n.do(command{Op: "close"}); err != nil {
		return err
	}
	r.printRow("Close", time.Since(began), n.usage().cpu-cpu, "")

	n, err = r.reopen(ctx, n, "Open after Close")
	if err != nil {
		return err
	}
	defer n.kill()
	for _, name := range []string{"first gets", "further gets"} {
		if err := r.measureNodeGets(name, n); err != nil {
			return err
		}
	}
	last := r.keys - min(r.keys, rewrittenKeys)
	if err := n.do(command{Op: "put", From: last, To: r.keys, Value: r.value}); err != nil {
		return err
	}

	n, err = r.reopen(ctx, n, "Open after a kill")
	if err != nil {
		return err
	}
	defer n.kill()
	return r.measureNodeGets("gets after the kill", n)
}

// reopen kills a node's process, evicts its files from the page cache, restarts the node and prints how long it
// took to become ready.
func (r *run) reopen(ctx context.Context, old *node, name string) (*node, error) {
	old.kill()
	evictIdleFiles(old.dir, 0)
	began := time.Now()
	n, err := r.startNode(ctx, "n1")
	if err != nil {
		return nil, err
	}
	if err := n.do(command{Op: "ready"}); err != nil {
		n.kill()
		return nil, err
	}
	u := n.usage()
	r.printRow(name, time.Since(began), u.cpu, "%d MB of log replayed; memory %.0f MB", n.last.Engine.ReplayedBytes/1e6, u.resident)
	return n, nil
}

// measureNodeGets reads and verifies random keys, and prints the result. The CPU time includes the node's
// background work.
func (r *run) measureNodeGets(name string, n *node) error {
	began := time.Now()
	cpu := n.usage().cpu
	before := n.last.Engine
	if err := n.do(command{Op: "get", To: r.keys, Value: r.value, Count: r.gets}); err != nil {
		return err
	}
	u := n.usage()
	e := n.last.Engine
	reads := e.TableReads - before.TableReads + e.PageReads - before.PageReads
	r.printRow(name, time.Since(began), u.cpu-cpu,
		"%v, %.2f reads each; memory %.0f MB, of which indexes and filters %.1f, outlines %.2f; %d descriptors",
		n.last.Calls, float64(reads)/float64(r.gets), u.resident, float64(e.MetadataBytes)/1e6, float64(e.OutlineBytes)/1e6, u.descriptors)
	return nil
}
