package coord

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
	"example.com/kvstore/vclock"
)

// A result is what a causal write, or a forwarded call, has made.
type result struct {
	// version is what the author of a write has seen afterwards.
	version vclock.Version
	// Found joins what the owners that answered hold. Of a mutation it is what that made.
	Found
}

// putCausal carries out a causal put or delete. A delete that does not say what it deletes
// reads first.
func (c *Coordinator) putCausal(ctx context.Context, w Write) (vclock.Version, error) {
	if w.Op == OpDelete && !w.Replaces {
		got, err := c.ReadBase(ctx, w.Key, &w.Options)
		set, bad := got.Set()
		if err = cmp.Or(err, bad); err != nil || !got.Found() {
			return vclock.Version{}, asPartOf(OpDelete, err)
		}
		w.Seen = vclock.Version{Past: set.History}
	}
	out, err := c.routeCausal(ctx, &w)
	return out.version, err
}

// routeCausal finds an owner to coordinate w: this node if it is one, else another. Updates and
// mutations go to the first healthy owner from everywhere, so that they have an order as long
// as nothing fails. At a local level only the owners in this data centre are asked.
func (c *Coordinator) routeCausal(ctx context.Context, w *Write) (result, error) {
	f := w.failure()
	v, deadline, err := c.begin(ctx)
	for range MaxAttempts {
		if err != nil {
			return result{}, f.Because(err)
		}
		p := v.Partition(bytesOf(w.Key))
		targets, _, failed := choose(v, p, &f, nil)
		if failed != nil {
			return result{}, failed
		}
		if w.Level.local() {
			targets = slices.DeleteFunc(targets, far)
		}
		if defences.CausalOwners {
			targets = slices.DeleteFunc(targets, incoming)
		}
		if w.sole || w.Mutation != nil {
			inRingOrder(v, p, targets)
		}
		healthyFirst(targets)
		out, epoch, failed := c.delegate(ctx, v, targets, w, &f, deadline)
		if failed != errAllRefused {
			return out, failed
		}
		if epoch = max(epoch, c.store.Place().Number); epoch <= v.Number {
			return result{}, f.Because(cmp.Or(c.cluster.CheckStamps(), errs.Partial))
		}
		v, err = c.catchUp(ctx, epoch, deadline)
	}
	return result{}, f.Because(fmt.Errorf("%w: it met a newer epoch %d times in a row", errs.NotReady, MaxAttempts))
}

// coordinateCausal carries out a causal write at this node, an owner.
func (c *Coordinator) coordinateCausal(ctx context.Context, v *cluster.View, w *Write, deadline time.Time) (result, error) {
	if c.cluster.CheckStamps() != nil {
		return result{}, refusal{errs.ClockSkew}
	}
	if !v.Owned.Has(v.Partition(bytesOf(w.Key))) && defences.CausalOwners {
		return result{}, refusal{errs.NotOwner}
	}
	if w.Mutation != nil && c.pathOf(w) == ballotPath { // version 0.3.0 forwards these
		made, err := c.mutateStrong(ctx, w, deadline)
		set, _ := made.Set() // it was encoded just now
		return result{vclock.Version{Past: set.History}, Found{Record: made}}, err
	}
	if !w.sole && w.Mutation == nil {
		return c.storeCausal(ctx, v, *w, deadline)
	}
	who := w.from
	if w.Mutation != nil {
		who += " mutation" // or it would give up the place of its node's Update
	}
	if err := c.precedence.Await(ctx, w.Key, who, deadline); err != nil {
		return result{}, w.failure().Because(err)
	}
	out, err := c.storeCausal(ctx, v, *w, deadline)
	if errors.Is(err, errs.Conflict) {
		c.precedence.Stay(w.Key, who)
	} else {
		c.precedence.Leave(w.Key, who)
	}
	return out, err
}

// storeCausal syncs a causal write in the local log, and then sends it to the other owners.
func (c *Coordinator) storeCausal(ctx context.Context, v *cluster.View, w Write, deadline time.Time) (result, error) {
	f, p := w.failure(), v.Partition(bytesOf(w.Key))
	if _, _, err := choose(v, p, &f, nil); err != nil {
		return result{}, err
	}
	w.above = vclock.Dot{}
	shadowed := false // the last attempt was
	for attempt := 0; ; attempt++ {
		call := c.writes.Get() // first, so that an overloaded node stores nothing
		if call == nil {
			return result{}, f.Because(errTooManyWrites)
		}
		step, err := c.applyCausal(ctx, v, &w, &f, deadline)
		if err != nil {
			c.writes.Put(call)
			_, isRefusal := err.(refusal)
			switch conflict, isConflict := err.(*Conflict); {
			case isConflict:
				conflict.Unknown = f.Unknown
			case errors.Is(err, errs.Behind) && attempt == 0:
				continue // the horizon moved meanwhile, which is rare
			case !isRefusal || f.Unknown:
				err = f.Because(err)
			}
			return result{}, err
		}
		f.Unknown = true // until enough others have it too
		call.ownOpen = c.store.Ballots.Doubts(step.mark, ring.Token(w.Key), bytesOf(w.Key), &step.record, step.horizon, run.Now).Any()
		beside, err := c.replicate(ctx, v, call, &replica.Request{Key: bytesOf(w.Key), Record: step.record}, &f, deadline)
		if err == errOutbid || (err == nil && w.ordered(v) && c.metBallot(w.Key, &step, beside)) {
			out, again, err := c.settleCausal(ctx, &w, &step, deadline)
			if err != nil || !again {
				return out, err
			}
			if attempt == MaxAttempts {
				return result{}, f.Because(fmt.Errorf("%w: strong writes have superseded it %d times in a row", errs.Timeout, MaxAttempts))
			}
			w.Seen, w.base = step.version, out.Record
			w.above, shadowed = out.Dot, false
			continue
		}
		if err != nil {
			return result{}, err
		}
		held, err := replica.Join(step.record, beside)
		set, bad := held.Set()
		switch err = cmp.Or(err, bad); {
		case err != nil:
			return result{}, f.Because(err)
		case set.Floor.Less(step.dot) || !defences.Restamp:
			if w.Mutation != nil {
				held = step.record // the others may hold the next change already
			}
			return result{step.version, Found{Record: held}}, nil
		case step.dot.Stamp <= c.store.Horizons.At(p).Promised:
			// The clock has jumped, and the floor may be of an owner that retired this actor.
			return result{}, f.Because(fmt.Errorf("%w: a horizon passed the write while it was on its way", errs.Timeout))
		case shadowed:
			// It was stamped above all that the owners held at its first attempt. What hides it
			// has come since, and may as well count as the later write.
			return result{step.version, Found{Record: step.record}}, nil
		}
		// A plain write that this node had not heard of hides this one. The next attempt goes
		// above it and supersedes the first (rule: not-shadowed).
		c.Counts.Restamps.Add(1)
		w.Seen, w.above, w.base, shadowed = step.version, set.Max(), held, true
	}
}

// ordered reports whether a causal write needs a majority of its owners, and so is in one order with strong calls.
func (w *Write) ordered(v *cluster.View) bool {
	return !w.Sloppy && w.Level.Majority(len(v.Ring.Owners(v.Partition(bytesOf(w.Key)))))
}

// replicate sends a causal record that is synced here to the other owners, or a write-back to all,
// again in each newer epoch that it meets. It gives what they hold beside it, and uses up call.
func (c *Coordinator) replicate(ctx context.Context, v *cluster.View, call *writeCall, q *replica.Request, f *Failure, deadline time.Time) (beside replica.Record, err error) {
	var room targetRoom
	for ownOpen := call.ownOpen; call != nil; call = c.writes.Get() {
		targets, need, err := choose(v, v.Partition(q.Key), f, room[:0])
		if err != nil {
			call.ownOpen = false
			c.writes.Put(call)
			return beside, err
		}
		call.ownOpen = ownOpen
		switch out := call.send(ctx, v, q, targets, need, f, deadline); {
		case out.Verdict == replica.Done:
			return out.beside, nil
		case out.outbid:
			return beside, errOutbid
		case out.epoch > v.Number:
			v, err = c.catchUp(ctx, out.epoch, deadline)
		default:
			err = WaitError(ctx, out.Verdict)
		}
		if err != nil {
			return beside, f.Because(err)
		}
	}
	return beside, f.Because(errTooManyWrites)
}
