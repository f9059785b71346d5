package coord

import (
	"cmp"
	"context"
	"slices"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/coord/siblings"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// A causalStep is one attempt of a causal write at its coordinator.
type causalStep struct {
	mark    uint64 // see paxos.Acceptor.Mark
	horizon uint64 // that was recorded when the local copy was read
	dot     vclock.Dot
	version vclock.Version
	record  replica.Record
	// tookOver says that it may have taken over the counts of ended actors, which is right
	// only until the next promise.
	tookOver bool
}

// applyCausal gives w a dot, joins it with the local copy, and returns when that is synced. An
// error leaves nothing behind, unless it sets f.Unknown.
func (c *Coordinator) applyCausal(ctx context.Context, v *cluster.View, w *Write, f *Failure, deadline time.Time) (step causalStep, err error) {
	c.awaitSeal(ctx, v, w, deadline) // before the lock, so that writes wait side by side
	unlock := func() {}
	if defences.KeyLocks {
		if unlock, err = c.applying.Lock(ctx, w.Key, deadline); err != nil {
			return step, err
		}
	}
	if step, err = c.nextCausal(ctx, v, w, deadline); err != nil {
		unlock()
		return step, err
	}
	synced := make(chan error, 1)
	// Like an exchanged record it was made from a complete owner's copy, so its old siblings
	// need nobody to vouch for them. stillValid holds the new dot against the promise.
	local := &store.Write{Records: []replica.KeyRecord{{Key: bytesOf(w.Key), Record: step.record}}, Epoch: v.Number, Origin: store.Local, Source: replica.Exchanged}
	local.Valid = func(p int) bool { return c.stillValid(v, p, &step) }
	local.Done = func(err error) {
		unlock() // not before the log has answered, which may be after the caller has left
		synced <- cmp.Or(err, errs.FromStatus(local.Answers[0].Status))
	}
	if c.store.Take(local) != store.Handled {
		unlock()
		_ = c.store.AwaitOpen(ctx, deadline) // so that the next attempt is in the new epoch
		return step, refusal{errs.Stale}
	}
	switch failed, err := run.Wait(ctx, deadline, synced); {
	case err == nil && (failed == nil || failed != errs.Behind && !defences.SyncFirst):
		return step, nil
	case err != nil || errs.Status(failed) == replica.Uncertain: // such a log takes nothing more
		f.Unknown = true
		return step, cmp.Or(err, failed)
	default:
		return step, refused(failed)
	}
}

// stillValid reports whether nothing that a step was made from has changed. If the horizon has
// moved, what it read may have been deleted and purged since.
func (c *Coordinator) stillValid(v *cluster.View, p int, step *causalStep) bool {
	h := c.store.Horizons.At(p)
	late := (step.dot.Stamp <= h.Promised || h.Recorded != step.horizon) && defences.Late
	return !late && (!step.tookOver || h.Promised == step.horizon) &&
		step.dot.Actor == c.store.Self.CausalActor() && v.Number == c.store.Place().Number
}

// nextCausal makes the record of a causal write from the local copy. The key is locked.
func (c *Coordinator) nextCausal(ctx context.Context, v *cluster.View, w *Write, deadline time.Time) (step causalStep, err error) {
	if c.cluster.Expired(deadline) {
		return step, errs.Timeout
	}
	c.owner.AwaitFree(ctx, bytesOf(w.Key), deadline)
	step.mark = c.store.Ballots.Mark()
	step.horizon = c.store.Horizons.At(v.Partition(bytesOf(w.Key))).Recorded
	if err := c.store.Fence.Await(ctx, deadline); err != nil {
		return step, refused(err)
	}
	if s := c.store.Accepts(); s != replica.OK || v.Number != c.store.Place().Number {
		return step, refusal{cmp.Or(errs.FromStatus(s), errs.Stale)}
	}
	set, err := c.readOwn(ctx, w.Key, deadline)
	if err != nil {
		return step, err
	}
	set.History = set.History.Retire(store.HorizonDot(step.horizon))
	if w.Mutation != nil {
		return c.nextMutation(ctx, v, w, set, step, deadline)
	}
	now, seen := c.cluster.AgreedTime(), w.Seen
	if w.sole && slices.ContainsFunc(paxos.WithoutSeen(set, seen).Siblings, func(s vclock.Sibling) bool { return !seen.Contains(s.Dot) && !siblings.Expired(s, now) }) {
		return step, &Conflict{Key: w.Key, Held: replica.FromSet(set)}
	}
	if step.dot, err = c.causalDot(ctx, max(w.above.Stamp, seen.Max().Stamp, set.Max().Stamp), deadline); err != nil {
		return step, err
	}
	if !defences.KeepUnseen {
		seen = vclock.Version{Past: set.History}
	}
	value := vclock.Sibling{Dot: step.dot, Tombstone: w.Op == OpDelete, Deadline: c.expiry(&w.Options), Value: w.Value}
	slowest := run.Earlier(now, vclock.StampTime(step.dot.Stamp)).Add(-c.life.MaxClockOffset) // of all members
	if set, step.version, err = siblings.Replace(set, seen, value, now, slowest); err == nil {
		step.record = replica.FromSet(set)
	}
	return step, err
}

// awaitSeal has a write below a majority wait while a ballot holds its key here. That ballot may seal a value
// which the write replaces, and the seal would then stand beside it. A write at a majority takes it away afterwards.
func (c *Coordinator) awaitSeal(ctx context.Context, v *cluster.View, w *Write, deadline time.Time) {
	replaces := w.Mutation == nil && !w.Seen.Max().IsZero()
	if replaces && !w.ordered(v) {
		c.owner.AwaitHold(ctx, bytesOf(w.Key), deadline)
	}
}

// causalDot issues the dot of a causal write. It must be called after the local copy was read:
// a node that lost records replaces its actor before anybody can read what is left.
func (c *Coordinator) causalDot(ctx context.Context, above uint64, deadline time.Time) (vclock.Dot, error) {
	stamp, err := c.stamp(ctx, above, deadline)
	if err != nil {
		return vclock.Dot{}, refused(err)
	}
	return vclock.Dot{Stamp: stamp, Actor: c.store.Self.CausalActor()}, nil
}

// readOwn reads the local copy, and waits for the disk no longer than the caller does. A
// damaged copy is a refusal: another owner must coordinate.
func (c *Coordinator) readOwn(ctx context.Context, key string, deadline time.Time) (vclock.Set, error) {
	if got, ok := c.getLocal(context.Background(), key, false); ok {
		return got.Set()
	}
	var own store.Copy
	read := make(chan error, 1)
	if !c.store.Go(func() {
		var err error
		own, err = c.store.Read(bytesOf(key))
		read <- err
	}) {
		read <- errs.Overloaded
	}
	if failed, err := run.Wait(ctx, deadline, read); err != nil || failed != nil {
		return vclock.Set{}, refused(cmp.Or(err, failed))
	}
	return own.Set()
}
