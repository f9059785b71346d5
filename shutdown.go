package kvstore

import (
	"context"
	"errors"
	"fmt"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/wording"
)

// Shutdown closes the node once the cluster can do without it. It is right for every stop, be it a restart,
// a deploy or scaling down. Call it when your own requests have ended. Health fails from then on, and calls
// go on until the node closes.
//
//   - A standby closes within moments.
//   - With Options.Owners, an owner hands its data over at full speed: to a standby, or else to the
//     other owners if N of them stay. Otherwise it waits for a standby.
//   - With Options.Persistent, or without Owners, it keeps its data and waits for its turn: one owner
//     at a time closes, when the others lack nothing. If all are stopping, or most are down, it closes at
//     once. Before format 4 there is no turn, and it waits as AwaitSafeToStop does.
//
// With Options.Archive it reserves 5 s, or half of its time, for the last upload, and fails if that does. If all
// owners are stopping, the upload takes the place of the handover.
//
// It always closes. If ctx ends first, the error is ErrNotReady and says what remained unsafe. A ctx
// without a deadline ends after nine tenths of Options.StopWithin.
func (db *DB) Shutdown(ctx context.Context) error {
	if ctx == nil {
		return errors.Join(errNoContext, db.Close())
	}
	if db.store.Loading.Pending() != nil { // it has taken no write
		return db.Close()
	}
	if _, bounded := ctx.Deadline(); !bounded {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, db.opts.StopWithin/10*9)
		defer cancel()
	}
	grace := ctx
	if db.archiver != nil {
		deadline, _ := grace.Deadline()
		db.opts.Logger.Info("kvstore: waiting until the cluster can do without this node; the last upload follows in any case", "deadline", deadline.Round(time.Second))
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, deadline.Add(-min(lastUploadTime, deadline.Sub(run.Now())/2)))
		defer cancel()
	}
	var unsafe error
	fullStop := false
	_ = db.life.Background(ctx, func(ctx context.Context) error { // it fails only if the node is closed already
		var v *cluster.View
		v, unsafe = db.move.PrepareStop(ctx, db.checkSafeToStop)
		if unsafe == nil && db.takesDataAlong(v) {
			unsafe = wording.Errorf("it has not handed its data over, which needs other members, all with the same {Options.Owners and Persistent|--owners and --persistent}")
		}
		fullStop = db.takesDataAlong(v) && allAreStopping(v)
		return nil
	})
	closed := db.closeAfter(time.Second, func() { db.unarchived = db.closeArchive(grace, lastUploadTime/10) })
	switch {
	case db.unarchived != nil:
		unsafe = errors.Join(unsafe, fmt.Errorf("its last writes may not be in the archive: %v", db.unarchived))
	case fullStop && db.archiver != nil && db.archiver.Counts():
		unsafe = nil
	}
	if unsafe != nil {
		unsafe = notReadyf("the node has closed before that was safe: %w", unsafe)
	}
	return errors.Join(unsafe, closed)
}

// allAreStopping reports whether all other owners have said that they stop.
func allAreStopping(v *cluster.View) bool {
	for i := range v.Nodes {
		if !v.Nodes[i].Local() && v.Standing(i).Stop == 0 && v.HoldsData(i) {
			return false
		}
	}
	return true
}

// takesDataAlong reports whether this node holds data of a cluster on a disk that goes with its instance.
func (db *DB) takesDataAlong(v *cluster.View) bool {
	return db.opts.Owners > 0 && !db.opts.Persistent && len(db.opts.Seeds) > 0 && v != nil && v.Self >= 0 && v.HoldsData(int(v.Self))
}

func (db *DB) checkSafeToStop(ctx context.Context) error {
	s, err := db.Status(ctx)
	if err != nil {
		return err
	}
	return s.CheckSafeToStop(s.NodeID)
}

// handoverRate is the bytes a second that a handover is expected to reach.
const handoverRate = 64 << 20

// handoverBytes is the most that an owner can hand over within the grace period, or 0 if it need not. A third
// of the period is left for draining, agreeing and closing.
func (o *Options) handoverBytes() int64 {
	if o.Owners == 0 || o.Persistent {
		return 0
	}
	rate := int64(handoverRate)
	if o.MoveBytesPerSecond > 0 {
		rate = min(rate, o.MoveBytesPerSecond)
	}
	return max(rate*int64(o.StopWithin/time.Second)*2/3, 1)
}
