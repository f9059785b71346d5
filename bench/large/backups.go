package main

import (
	"context"
	"errors"
	"path/filepath"
	"time"
)

// incrementalBackups is the number of backups after the first, full backup.
const incrementalBackups = 20

// measureBackups fills a node, and then repeatedly adds 1% more keys and takes an incremental backup. Compactions
// come in bursts, so a single backup would not be representative.
func (r *run) measureBackups(ctx context.Context) error {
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
	if err := r.fill(ctx, p, n); err != nil {
		return err
	}
	var full, copied float64
	start := time.Now()
	step := max(r.keys/100, 1)
	for night := range incrementalBackups + 1 {
		if night > 0 {
			if err := n.do(command{Op: "put", From: r.keys + (night-1)*step, To: r.keys + night*step, Value: r.value}); err != nil {
				return err
			}
		}
		if err := r.awaitCompactions(ctx, n); err != nil {
			return err
		}
		began := time.Now()
		cpu := n.usage().cpu
		if err := n.do(command{Op: "backup", Dir: filepath.Join(r.dir, "backups"), Count: 2}); err != nil {
			return err
		}
		b := n.last.Backup
		if night == 0 {
			full = float64(b.CopiedBytes + b.SharedBytes)
		} else {
			copied += float64(b.CopiedBytes)
		}
		r.printRow("backup", time.Since(began), n.usage().cpu-cpu, "%.3f of a full one; %v", float64(b.CopiedBytes)/full, b)
	}
	r.printRow("all", time.Since(start), n.usage().cpu, "after the first, %.3f of a full one on average", copied/incrementalBackups/full)
	return nil
}

// awaitCompactions waits until a node has no compactions pending.
func (r *run) awaitCompactions(ctx context.Context, n *node) error {
	return r.await(ctx, 250*time.Millisecond, func() error {
		if err := n.do(command{Op: "ready"}); err != nil || n.last.Engine.DebtBytes == 0 {
			return err
		}
		return errors.New("the node is merging")
	})
}
