package kvstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/repair"
)

// A RepairOption is an option of Repair. The set is closed.
type RepairOption interface{ repairOption() }

type repairWith string

func (repairWith) repairOption() {}

// RepairWith limits a repair to exchanges with these nodes; it may be given more
// than once.
func RepairWith(nodeID string) RepairOption { return repairWith(nodeID) }

// A Progress tells what one step of a Repair did: a part of what this node and
// another one own together was compared whole.
//
// Of a Change it tells the sums so far: Partitions out of Total replicas have been copied, with
// Received records in so many Bytes. A member that restarts counts those two anew.
type Progress struct {
	// Node is the other one; it is empty for a Change.
	Node string
	// Partitions were compared, out of Total that both own.
	Partitions, Total int
	// Differed is the number of tokens, so of keys, at which the two were not alike.
	Differed int
	// Sent and Received are records that the other one, or this one, lacked.
	Sent, Received int
	// Bytes is what the messages of this step had, both ways.
	Bytes int

	// Rate is the bytes a second at which a Change moves data, and Left how long the rest is
	// expected to take. They are 0 where that is not known.
	Rate int64
	Left time.Duration
	// Waiting says what keeps a Change from going on, and what helps; it is empty if nothing does.
	Waiting string
}

// String is one line.
func (p Progress) String() string {
	if p.Node == "" {
		s := fmt.Sprintf("%d of %d replicas copied, %.1f MB", p.Partitions, p.Total, float64(p.Bytes)/1e6)
		if p.Waiting != "" {
			return s + "; waiting: " + p.Waiting
		} else if p.Rate > 0 {
			s += fmt.Sprintf(" at %.1f MB/s, %v left", float64(p.Rate)/1e6, p.Left.Round(time.Second))
		}
		return s
	}
	return fmt.Sprintf("%s: %d of %d partitions, %d keys differed, %d records sent, %d received, %d bytes", p.Node, p.Partitions, p.Total, p.Differed, p.Sent, p.Received, p.Bytes)
}

// Repair compares all that this node owns with every other owner, by hash trees
// down to single keys, and brings each side what it lacks. That happens by itself in
// the background; Repair does it now and tells of each step. A node that is down or
// fails is an error of its step, and the next node follows. It ends with ctx, when the
// caller stops, or with ErrClosed when the node is closed, which does not wait for it.
func (db *DB) Repair(ctx context.Context, opts ...RepairOption) iter.Seq2[Progress, error] {
	return func(yield func(Progress, error) bool) {
		v, err := db.cluster.Serving()
		if closed := db.background(ctx, func(context.Context) error { return nil }); closed != nil || err != nil {
			yield(Progress{}, cmp.Or(closed, err))
			return
		}
		everyNode := !slices.ContainsFunc(opts, func(o RepairOption) bool { return o != nil })
		for i := range v.Nodes {
			n := &v.Nodes[i]
			if !n.Local() && (everyNode || slices.Contains(opts, RepairWith(n.ID))) && !db.repairWith(ctx, v, n, yield) {
				return
			}
		}
	}
}

// repairWith compares all that is shared with one node, and reports whether the repair goes on.
func (db *DB) repairWith(ctx context.Context, v *cluster.View, n *cluster.Node, yield func(Progress, error) bool) bool {
	piece := repair.Piece{Partitions: v.Shared(n.UID)}
	for p := (Progress{Node: n.ID, Total: piece.Partitions.Len()}); p.Partitions < p.Total; {
		var r repair.Result
		err := db.background(ctx, func(ctx context.Context) (err error) {
			r, err = db.repair.ExchangeAcrossRounds(ctx, n.UID, piece)
			return err
		})
		if p.Differed, p.Sent, p.Received, p.Bytes = r.Tokens, r.Sent, r.Received, r.Bytes; err != nil {
			return yield(p, fmt.Errorf("kvstore: repair with %s: %w", n.ID, err)) && ctx.Err() == nil && !errors.Is(err, ErrClosed)
		}
		p.Partitions, piece.From = r.Covered(v, piece.Partitions).Len(), r.End+1
		if !yield(p, nil) || ctx.Err() != nil {
			return false
		}
	}
	return true
}

// background runs a caller's long work, which Close interrupts.
func (db *DB) background(ctx context.Context, work func(context.Context) error) error {
	if ctx == nil {
		return errNoContext
	}
	return errs.Public(db.life.Background(ctx, work))
}
