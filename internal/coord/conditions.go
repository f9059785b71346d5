package coord

import (
	"context"
	"math"
	"slices"
	"time"

	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/coord/session"
	"example.com/kvstore/internal/coord/siblings"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// deletion is the value of a delete.
var deletion = paxos.Value{Sibling: vclock.Sibling{Tombstone: true}}

// putStrong carries out a put, a delete or a Touch at the level Strong. If a condition does not hold the
// error is a Conflict, or errs.NotFound for a Touch.
func (c *Coordinator) putStrong(ctx context.Context, w Write) (vclock.Version, error) {
	deadline, err := c.life.Deadline(ctx)
	if err != nil {
		return vclock.Version{}, w.failure().Because(err)
	}
	if refusal := c.precheckCondition(ctx, &w); refusal != nil {
		return vclock.Version{}, refusal
	}
	call := c.newStrongCall(ctx, w.Op, w.Key, w.Level, deadline)
	call.blind = !w.IfAbsent && !w.IfUnchanged
	call.decide = func(f *paxos.Found, now time.Time) (callDecision, error) { return decidePut(&w, f.Set, now), nil }
	out, err := call.run()
	switch {
	case err != nil:
		return vclock.Version{}, err
	case out.answer == errs.Conflict:
		return vclock.Version{}, &Conflict{Key: w.Key, Held: noteReadInSession(ctx, w.Key, out.held), At: out.at}
	case out.answer != nil:
		noteReadInSession(ctx, w.Key, out.held)
		return vclock.Version{}, out.answer
	}
	session.NoteRecord(ctx, w.Key, replica.FromSet(*out.wrote))
	return paxos.VersionOf(*out.wrote), nil
}

// noteReadInSession has the session of ctx remember what a call has found that writes nothing, since its caller is told of that.
func noteReadInSession(ctx context.Context, key string, held vclock.Set) replica.Record {
	record := foundFromSet(held, 0).Record
	session.NoteRecord(ctx, key, record)
	return record
}

// conditionFailsLocally reports whether the condition of a put or a delete does not hold for this node's copy.
func (c *Coordinator) conditionFailsLocally(w *Write) (refused bool) {
	key, v := []byte(w.Key), c.cluster.View()
	if !w.IfAbsent && !w.IfUnchanged {
		return false
	}
	hasCopy := v != nil && v.Owned.Has(v.Partition(key))
	if !hasCopy {
		return false
	}
	c.store.Peek(key, func(own store.LocalRecord) {
		if w.IfUnchanged && own.Dot.Less(w.Seen.Max()) { // the copy is behind, as after a write that two others confirmed
			return
		}
		set, err := own.Set()
		refused = err == nil && checkCondition(w, set, siblings.Alive(set, c.cluster.AgreedTime())) != nil
	})
	return refused
}

// precheckCondition gives the answer to a write whose condition does not hold, if this node's copy says so
// and a read confirms it. So waiting for a lock takes no ballots from its holder.
func (c *Coordinator) precheckCondition(ctx context.Context, w *Write) error {
	if !c.conditionFailsLocally(w) {
		return c.replicateSessionWrites(ctx, w)
	}
	asked := c.cluster.AgreedTime()
	got, err := c.Read(ctx, w.Key, Strong)
	set, decodeErr := got.Set()
	if err != nil || decodeErr != nil {
		return c.replicateSessionWrites(ctx, w)
	}
	now := c.cluster.AgreedTime()
	err = checkCondition(w, set, siblings.Alive(set, now))
	switch {
	case siblings.AllExpired(set, now), siblings.ThinsOut(set, asked, now): // A value has expired meanwhile, so a ballot must decide.
		return nil
	case err == errs.Conflict:
		return &Conflict{Key: w.Key, Held: got.Record, At: now}
	}
	return err
}

// replicateSessionWrites brings what a session has seen of a key to a majority, where a ballot finds it. If it cannot, a
// condition must not be judged. It reads at Quorum, since a Strong read would seal a key without a record.
func (c *Coordinator) replicateSessionWrites(ctx context.Context, w *Write) error {
	if !session.HasSeen(ctx, w.Key) {
		return nil
	}
	_, err := c.Read(ctx, w.Key, Quorum)
	if err != nil && w.Conditional() {
		return w.failure().Because(failureKind(err))
	}
	return nil
}

// readRepairIfLevelAll lets a call at All see what a read at All would, such as a write at One. A ballot asks only a
// majority, so a read brings there what any owner holds.
func (c *Coordinator) readRepairIfLevelAll(ctx context.Context, w *Write) error {
	if w.Level != All {
		return nil
	}
	_, err := c.Read(ctx, w.Key, All)
	return err
}

// checkCondition gives why the condition of a write does not hold, or nil.
func checkCondition(w *Write, set vclock.Set, alive []vclock.Sibling) error {
	switch {
	case w.Touch && len(alive) == 0:
		return errs.NotFound
	case w.Touch && len(alive) > 1 && !isMergeable(alive),
		w.IfAbsent && len(alive) > 0,
		w.IfUnchanged && !isCurrentVersion(w.Seen, set, alive):
		return errs.Conflict
	}
	return nil
}

// isCurrentVersion reports whether v is a version of what the key holds: it has seen the newest write and all
// values, and nothing that the key has not. To ask for equal versions would be too strict, since a
// causal write does not return the same one as the next read. An expired value matches nothing.
func isCurrentVersion(v vclock.Version, set vclock.Set, alive []vclock.Sibling) bool {
	if len(set.Siblings) == 0 {
		return v.Max().IsZero()
	}
	newest := paxos.Shown(set.Siblings[0])
	mayNameSeal := len(v.Past.V) > 0 && v.Max().Strong()
	endOfTime := time.UnixMilli(math.MaxInt64)
	switch {
	case len(alive) == 0 && !newest.Tombstone:
		return false
	case len(alive) == 0 && siblings.AllExpired(set, endOfTime): // A value has expired beside a delete that had not seen it.
		return false
	case set.IsPlain() && !mayNameSeal:
		return v.Max() == newest.Dot
	}
	unseen := func(s vclock.Sibling) bool { return !v.Contains(s.Dot) }
	return !unseen(newest) && !slices.ContainsFunc(alive, unseen) && set.Contains(v.Max())
}

func decidePut(w *Write, set vclock.Set, now time.Time) callDecision {
	alive := siblings.Alive(set, now)
	if err := checkCondition(w, set, alive); err != nil {
		return decideWithoutWrite(set, now, err)
	}
	value := paxos.Value{Sibling: vclock.Sibling{Tombstone: w.Op == OpDelete, Value: w.Value, Deadline: w.Deadline(now)}}
	switch {
	case w.Touch:
		// A Touch keeps the version, so that a causal delete of what was read before goes for it too.
		value.Dot = alive[0].Dot
		value.Value = alive[0].Value
		value.Causal = staysCausal(set, alive, value.Value)
		if len(alive) > 1 {
			state, _ := siblings.MergeStates(alive) // checkCondition has seen to that
			value.Value = state.Append(nil)
			value.Dot = vclock.Dot{} // A merge needs a new version, or a reader of one sibling would seem to have seen all.
		}
	case w.KeepTTL && len(alive) > 0:
		value.Deadline = siblings.LastDeadline(alive)
	}
	return callDecision{write: &value}
}

// decideWithoutWrite is the decision of a call that ends with an answer and writes nothing of its own. If the
// value has expired it is deleted first, or a node with a slower clock would find it again.
func decideWithoutWrite(set vclock.Set, now time.Time, answer error) callDecision {
	return callDecision{answer: answer, expire: siblings.AllExpired(set, now)}
}

// isMergeable reports whether the values are counters, sets or maps of one kind.
func isMergeable(alive []vclock.Sibling) bool {
	state, err := siblings.MergeStates(alive)
	return err == nil && state.Kind() != 0
}

// staysCausal reports whether a key holds a counter, set or map, or is about to by the value next. That may have been
// changed elsewhere at a low level, so the write must not supersede such changes, but merge with them.
func staysCausal(set vclock.Set, alive []vclock.Sibling, next []byte) bool {
	return crdt.Encoded(next) || (!set.IsPlain() && isMergeable(alive))
}
