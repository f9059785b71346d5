package kvstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/repair"
)

// A RepairOption is an option for [DB.Repair]. Only this package can implement it.
type RepairOption interface{ repairOption() }

type repairPeerOption string

func (repairPeerOption) repairOption() {}

// RepairWith limits a repair to comparing data with the given node. Repeat the option to select several nodes.
func RepairWith(nodeID string) RepairOption { return repairPeerOption(nodeID) }

// Repair runs anti-entropy repair now and yields the progress of each step. It compares this node's data with every
// other owner's, using Merkle trees, and copies missing writes in both directions. Nodes also do this automatically
// in the background.
//
// If a node is down or fails, Repair yields an error and continues with the next node. It stops when ctx ends or
// the loop exits. Close interrupts it with ErrClosed.
func (db *DB) Repair(ctx context.Context, opts ...RepairOption) iter.Seq2[Progress, error] {
	return func(yield func(Progress, error) bool) {
		v, err := db.cluster.ViewIfReady()
		if closed := db.runUntilClose(ctx, func(context.Context) error { return nil }); closed != nil || err != nil {
			yield(Progress{}, cmp.Or(closed, err))
			return
		}
		everyNode := !slices.ContainsFunc(opts, func(o RepairOption) bool { return o != nil })
		for i := range v.Nodes {
			n := &v.Nodes[i]
			if !n.Local() && (everyNode || slices.Contains(opts, RepairWith(n.ID))) && !db.repairWithNode(ctx, v, n, yield) {
				return
			}
		}
	}
}

// repairWithNode repairs all partitions shared with node n, and reports whether to continue with the next node.
func (db *DB) repairWithNode(ctx context.Context, v *cluster.View, n *cluster.Node, yield func(Progress, error) bool) bool {
	piece := repair.ExchangeChunk{Partitions: v.PartitionsSharedWith(n.UID)}
	for p := (Progress{Node: n.ID, Total: piece.Partitions.Len()}); p.Partitions < p.Total; {
		var r repair.ExchangeResult
		err := db.runUntilClose(ctx, func(ctx context.Context) (err error) {
			r, err = db.repair.ExchangeWithRetries(ctx, n.UID, piece)
			return err
		})
		shared := db.cluster.View().PartitionsSharedWith(n.UID)
		if errors.Is(err, errs.NotOwner) && shared.Len() > 0 && piece.Partitions.Without(shared).Len() > 0 {
			// Some partitions have moved away from one of the two nodes, so only the others are left to compare.
			piece.Partitions = piece.Partitions.Intersect(shared)
			err = nil
		} else if err == nil {
			piece.Partitions = piece.Partitions.Without(r.FinishedPartitions(v, piece.Partitions))
			piece.From = r.End + 1
		}
		p.Differed = r.Tokens
		p.Sent = r.Sent
		p.Received = r.Received
		p.Bytes = r.Bytes
		if err != nil {
			return yield(p, fmt.Errorf("kvstore: repair with %s: %w", n.ID, err)) && ctx.Err() == nil && !errors.Is(err, ErrClosed)
		}
		p.Partitions = p.Total - piece.Partitions.Len()
		if !yield(p, nil) || ctx.Err() != nil {
			return false
		}
	}
	return true
}
