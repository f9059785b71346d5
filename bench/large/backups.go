package main

import (
	"context"
	"errors"
	"path/filepath"
	"time"
)

// nights is how many backups follow the first.
const nights = 20

// backups fills a node, and makes an incremental backup after each further hundredth of its keys.
// Merges come in bursts, so one night says little.
func (r *run) backups(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	p, err := r.resume(1)
	if err != nil {
		return err
	}
	n, err := r.open(ctx, "n1", false)
	if err != nil {
		return err
	}
	defer n.kill()
	if err := r.fill(ctx, p, n); err != nil {
		return err
	}
	var full, copied float64
	start := time.Now()
	step := max(r.keys/100, 1)
	for night := range nights + 1 {
		if night > 0 {
			if err := n.do(order{Op: "put", From: r.keys + (night-1)*step, To: r.keys + night*step, Value: r.value}); err != nil {
				return err
			}
		}
		if err := r.awaitRest(ctx, n); err != nil {
			return err
		}
		began := time.Now()
		cpu := cpuOf(n)
		if err := n.do(order{Op: "backup", Dir: filepath.Join(r.dir, "backups"), Count: 2}); err != nil {
			return err
		}
		b := n.last.Backup
		if night == 0 {
			full = float64(b.CopiedBytes + b.SharedBytes)
		} else {
			copied += float64(b.CopiedBytes)
		}
		r.row("backup", time.Since(began), cpuOf(n)-cpu, "%.3f of a full one; %v", float64(b.CopiedBytes)/full, b)
	}
	r.row("all", time.Since(start), cpuOf(n), "after the first, %.3f of a full one on average", copied/nights/full)
	return nil
}

// awaitRest waits until a node has no merges to do.
func (r *run) awaitRest(ctx context.Context, n *node) error {
	return r.await(ctx, 250*time.Millisecond, func() error {
		if err := n.do(order{Op: "ready"}); err != nil || n.last.Engine.DebtBytes == 0 {
			return err
		}
		return errors.New("the node is merging")
	})
}
