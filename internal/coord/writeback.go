package coord

import (
	"context"
	"errors"
	"math"
	"math/bits"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/replica"
)

var errOverwritten = errors.New("newer writes have overtaken what was read")

// writeBack waits until enough of the targets hold what a read has joined, and repairs the
// others without waiting. Otherwise a write that reached few owners could be seen by one read
// and not by the next (I4). If that took long the caller must read again: an owner that held
// the record may have lost it since, and healed without it. The error is errOutbid if a ballot
// may take the record's place, and errOverwritten if a newer write has come first.
func (c *Coordinator) writeBack(ctx context.Context, v *cluster.View, targets []cluster.Target, holders replica.Need, read *readResult, f *Failure, deadline time.Time) (again bool, err error) {
	if !read.Record.Found() || read.agreed && holders.Met(read.holders) || !defences.WriteBack {
		return false, nil
	}
	if !defences.WaitBack {
		holders = replica.Need{}
	}
	var space targetRoom
	behind, asked := space[:0], uint64(0)
	for i, t := range targets {
		if read.holders>>i&1 == 0 && !t.Down && !(t.Incoming && read.settled) {
			behind, asked = append(behind, t), asked|1<<i
		}
	}
	need := holders.Rest(read.holders, asked)
	if !need.Possible(0, len(behind)) {
		f.Replicas = downReplicas(targets)
		return false, errs.Unavailable
	}
	if !defences.ReadRepair && need.Groups == nil {
		behind = behind[len(behind)-need.Count:]
	}
	if len(behind) == 0 {
		return false, nil
	}
	call := c.writes.Get()
	if call == nil && need.None() {
		return false, nil // the next read repairs
	} else if call == nil {
		return false, errTooManyWrites
	}
	c.Counts.WriteBacks.Add(1)
	if read.unsettled {
		call.heard = math.MaxUint64 // copies are enough
	}
	out := call.send(ctx, v, &replica.Request{Key: bytesOf(f.Key), Record: read.Record, Repair: true}, behind, need, f, deadline)
	if out.Verdict == replica.Restamp && out.overwritten {
		read.objectors = out.heard
		return false, errOverwritten
	}
	if out.Verdict == replica.Restamp {
		return false, errOutbid
	}
	if out.Verdict == replica.Done {
		return !need.None() && run.Since(read.start) >= c.store.Damage.HealsAfter() && defences.LookAgain, nil
	}
	f.Received, f.Unknown, read.epoch = f.Received+bits.OnesCount64(read.holders), false, max(read.epoch, out.epoch) // a read stores nothing new
	return false, WaitError(ctx, out.Verdict)
}
