package lsm

import (
	"errors"
	"fmt"

	"example.com/kvstore/internal/base/worst"
	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/defences"
	"example.com/kvstore/lsm/internal/wal"
	"example.com/kvstore/vclock"
)

// A writeWaiter is what a synchronous writer waits on. It is reused.
type writeWaiter struct {
	batch [1]Record
	err   error
	ready chan struct{} // capacity 1, never closed
	done  func(error)   // complete, bound once
	park  *wal.Parker
}

func newWaiter() any {
	w := &writeWaiter{ready: make(chan struct{}, 1), park: wal.NewParker()}
	w.done = w.complete
	return w
}

// complete runs where the group is committed; there is room in the channel.
func (w *writeWaiter) complete(err error) {
	w.err = err
	w.ready <- struct{}{}
}

// Put writes a value under the tree's own clock. On return it is visible, and
// durable as Options.Sync says. Key and value are copied. After an
// ErrUncertain the outcome is unknown; after any other error nothing was written.
func (t *Tree) Put(key, value []byte) error {
	return t.write(Record{Kind: Value, Key: key, Value: value})
}

// Delete writes a tombstone, like Put. The key need not exist.
func (t *Tree) Delete(key []byte) error {
	return t.write(Record{Kind: Tombstone, Key: key})
}

// write stamps r and applies it. The key may hold a newer dot, from Apply or from before the clock
// was set back. That would hide the write, so it is repeated with a stamp above that dot.
func (t *Tree) write(r Record) error {
	w := t.waiters.Get().(*writeWaiter)
	r.Token = base.Token(r.Key)
	newer, err := t.writeAbove(0, &r, w)
	for err == nil && !newer.IsZero() && defences.Restamp {
		newer, err = t.writeAbove(newer.Stamp, &r, w)
		if err != nil {
			// An earlier attempt is in the tree, and what it met may only have seemed newer.
			err = fmt.Errorf("%w: %w", ErrUncertain, err)
		}
	}
	w.batch[0] = Record{} // The pool must not keep the caller's key and value.
	t.waiters.Put(w)
	return err
}

// writeAbove applies r with a new stamp, which is above the given one, and gives its Newer.
func (t *Tree) writeAbove(above uint64, r *Record, w *writeWaiter) (newer vclock.Dot, err error) {
	stamp, err := t.clock.Next(above)
	if err != nil {
		return vclock.Dot{}, fmt.Errorf("lsm: stamping a write: %w", err)
	}
	r.Max = vclock.Dot{Stamp: stamp, Actor: LocalActor}
	r.Min = r.Max
	w.batch[0] = *r
	err = t.apply(w.batch[:], false, w)
	return w.batch[0].Newer, err
}

// Apply joins records that carry their dots, in any order, any number of times.
// On return they are visible, and durable as Options.Sync says. Keys and values
// are copied; a token is taken as it is. The records are brought into normal form in place: bounds of
// causal ones are computed, and a causal one that is what a plain write makes
// becomes that. Newer is set as Record describes. Errors are as for Put, and
// hold for the whole batch.
func (t *Tree) Apply(batch []Record) error { return t.applyBatch(batch, false) }

// ApplySync is Apply, durable on return under every policy. By then every batch that was submitted before
// it has been told its outcome.
func (t *Tree) ApplySync(batch []Record) error { return t.applyBatch(batch, true) }

func (t *Tree) applyBatch(batch []Record, sync bool) error {
	w := t.waiters.Get().(*writeWaiter)
	err := t.apply(batch, sync, w)
	t.waiters.Put(w)
	return err
}

// Submit is Apply without waiting: done gets the outcome, once, on the goroutine
// that commits the group, the log's or that of a lone writer, and must not block. Keys
// and values are copied before Submit returns; batch itself must stay as it is until done
// is called. Submit never blocks: what it refuses (ErrClosed, ErrOverloaded, ErrReadOnly,
// an invalid record) it refuses by calling done itself, before it returns.
func (t *Tree) Submit(batch []Record, done func(error)) {
	size, err := t.validateBatch(batch)
	if err != nil {
		done(err)
		return
	}
	if t.logBlocked.Load() {
		done(t.logFullError())
		return
	}
	if err := t.queue.Append(wal.Entry{Batch: batch, Done: done}); err != nil {
		done(err)
		return
	}
	t.pacing.unpaced.Add(int64(size))
}

// SubmitHere is like Submit, but may call done on the caller's goroutine: under a lazy
// policy it does so before returning. If the log is lagging it behaves like Submit,
// which gives back-pressure to callers that wait for done.
func (t *Tree) SubmitHere(batch []Record, done func(error)) {
	tried, err := t.TryApply(batch)
	if tried {
		done(err)
	} else {
		t.Submit(batch, done)
	}
}

// TryApply is Apply if that need not wait: under a lazy policy, while the log keeps up, and if no
// table has to be read for Record.Exact. Otherwise it does nothing and reports false.
func (t *Tree) TryApply(batch []Record) (tried bool, err error) {
	if !t.o.Sync.async || !t.queue.IsUnderHalfFull() || t.mayReadTables(batch) {
		return false, nil
	}
	size, err := t.validateBatch(batch)
	if err != nil {
		return true, err
	}
	if t.logBlocked.Load() {
		return true, t.logFullError()
	}
	if err := t.appendAsync(batch); err != nil {
		return true, err
	}
	t.pacing.unpaced.Add(int64(size))
	return true, nil
}

// Spare reports whether less than half of Options.LogBufferBytes waits for the log.
func (t *Tree) Spare() bool { return t.queue.IsUnderHalfFull() }

// apply writes a batch and waits on w as far as the policy asks for.
func (t *Tree) apply(batch []Record, sync bool, w *writeWaiter) error {
	size, err := t.validateBatch(batch)
	if err != nil {
		return err
	}
	if t.o.Sync.async && !sync {
		t.throttleWrite(size, asyncPause)
		return t.applyAsync(batch, w)
	}
	t.throttleWrite(size, minPause)
	return t.applyDurably(wal.Entry{Batch: batch, Sync: sync, Done: w.done}, w)
}

// applyDurably hands e to the log, and waits on w until it is synced.
func (t *Tree) applyDurably(e wal.Entry, w *writeWaiter) error {
	for {
		if t.logBlocked.Load() {
			return t.logFullError()
		}
		leads, err := t.enqueue(e)
		if errors.Is(err, ErrOverloaded) {
			t.waitForBuffer(w)
			continue
		}
		if err != nil {
			return err
		}
		if leads {
			t.commitAsLeader()
		}
		<-w.ready
		return w.err
	}
}

// enqueue appends e to the log's buffer, and reports whether its writer has to commit it. Under a lazy
// policy it never has, since that commit may wait for space on behalf of others.
func (t *Tree) enqueue(e wal.Entry) (leads bool, err error) {
	if t.o.Sync.async {
		return false, t.queue.Append(e)
	}
	return t.queue.AppendAndTryLead(e)
}

// waitForBuffer blocks a writer that has found the log's buffer full.
func (t *Tree) waitForBuffer(w *writeWaiter) {
	t.stats.stalls.Add(1)
	t.queue.WaitNotFull(w.park)
}

// commitAsLeader commits a group in the place of logLoop, which saves a lone writer two context switches.
//
// A callback of the user may panic, and the writer may recover from that. Nobody knows then how far
// the group came, so all writing ends, and the group's other writers get ErrUncertain.
func (t *Tree) commitAsLeader() {
	returned := false
	defer func() {
		if !returned {
			err := t.fail(errors.New("lsm: a writer panicked while it committed a group"))
			t.completeRemaining(fmt.Errorf("%w: %w", ErrUncertain, err))
		}
		t.queue.EndLead(!t.severalWriters)
	}()
	t.commitNext()
	returned = true
}

// validateBatch verifies a batch, brings it into normal form, and gives its size in the
// log.
func (t *Tree) validateBatch(batch []Record) (size int, err error) {
	for i := range batch {
		r := &batch[i]
		if err := t.validateRecord(r); err != nil {
			return 0, err
		}
		size += base.EncodedLen(r)
	}
	if size > MaxBatchBytes {
		return 0, fmt.Errorf("%w: a batch of %d bytes, the limit is %d", ErrInvalid, size, MaxBatchBytes)
	}
	return size, t.checkHeadroom(batch)
}

// validateRecord verifies one record, and brings it into normal form.
func (t *Tree) validateRecord(r *Record) error {
	r.Newer = vclock.Dot{}
	switch {
	case len(r.Key) == 0:
		return fmt.Errorf("%w: empty key", ErrInvalid)
	case len(r.Key) > MaxKeyBytes:
		return fmt.Errorf("%w: %d", ErrKeyTooLarge, len(r.Key))
	case len(r.Value) > MaxValueBytes:
		return fmt.Errorf("%w: %d", ErrValueTooLarge, len(r.Value))
	case r.Kind == Causal:
		if err := t.normalizeCausal(r); err != nil {
			return fmt.Errorf("%w: causal record: %w", ErrInvalid, err)
		}
	case r.Kind != Value && r.Kind != Tombstone:
		return fmt.Errorf("%w: record of kind %d", ErrInvalid, r.Kind)
	case r.Max.IsZero() || r.Min != r.Max:
		return fmt.Errorf("%w: a plain record has one dot, in both Min and Max", ErrInvalid)
	case r.Kind == Tombstone && len(r.Value) != 0:
		return fmt.Errorf("%w: a tombstone with a value", ErrInvalid)
	}
	return nil
}

// findNewerDot gives Record.Newer for r, which has just been joined into the active memtable. That has held the
// dot inActive above r's own, or zero.
//
// Memtables are asked for the key. A table is only asked for its highest dot, which may be another key's,
// unless r wants an exact answer. What was lost, or cannot be read, counts as held in either case.
func (v *version) findNewerDot(t *Tree, r *Record, inActive vclock.Dot) vclock.Dot {
	inMemory := higherDot(inActive, v.newerInImmutable(r))
	bound := v.newerBoundFromTables(t, r)
	rough := higherDot(inMemory, bound)
	switch {
	case !r.Exact || rough.IsZero():
		return higherDot(rough, v.newerBoundFromDamage(r))
	case r.Kind == Causal:
		return v.supersedingDot(t, r, higherDot(rough, v.newerBoundFromDamage(r)))
	case bound.IsZero():
		return higherDot(inMemory, v.newerBoundFromDamage(r))
	}
	return higherDot(inMemory, v.newerInTables(t, r, higherDot(bound, v.newerBoundFromDamage(r))))
}

func higherDot(a, b vclock.Dot) vclock.Dot {
	if a.Less(b) {
		return b
	}
	return a
}

// dotIfNewer gives d if it is above r's dot, and otherwise zero.
func dotIfNewer(d vclock.Dot, r *Record) vclock.Dot {
	if r.Max.Less(d) {
		return d
	}
	return vclock.Dot{}
}

func (v *version) newerInImmutable(r *Record) (newer vclock.Dot) {
	for _, m := range v.mems[1:] {
		if !m.mayHaveDotAbove(r.Max) {
			continue
		}
		if old, ok := m.Get(r.Token, r.Key); ok {
			newer = higherDot(newer, dotIfNewer(old.Max, r))
		}
	}
	return newer
}

// newerBoundFromDamage is the highest dot above r's that a damaged range may have had of its key.
func (v *version) newerBoundFromDamage(r *Record) (bound vclock.Dot) {
	for i := range v.damaged {
		d := &v.damaged[i]
		coversKey := d.Lo <= r.Token && r.Token <= d.Hi
		if coversKey && d.MaxDot != unknownDot {
			bound = higherDot(bound, dotIfNewer(d.MaxDot, r))
		}
	}
	return bound
}

// newerBoundFromTables is the highest dot of the first table that may hold r's key with a dot above r's, or zero.
// It reads no file.
func (v *version) newerBoundFromTables(t *Tree, r *Record) vclock.Dot {
	if worst.Bounds && (r.Token^r.Max.Stamp>>16)&1 == 1 && r.Token < FirstSystemToken {
		return vclock.Dot{Stamp: r.Max.Stamp + 1, Actor: LocalActor}
	}
	runs := v.slices[t.sliceIndex(r.Token)]
	if len(runs) == 0 || !r.Max.Less(runs[0].maxDot) {
		return vclock.Dot{}
	}
	in := t.metadata.rcu.enter(int(r.Token % readSlots))
	defer leaveRCU(in)
	for _, u := range runs {
		if !r.Max.Less(u.maxDot) {
			break
		}
		f := u.findTable(r.Token)
		hasNewerDot := f != nil && r.Max.Less(f.MaxDot)
		if hasNewerDot && f.mayContainInRCU(r.Token) && !v.isDropped(f, r.Token) {
			return f.MaxDot
		}
	}
	return vclock.Dot{}
}

// newerInTables looks the key of the plain record r up in the tables that have dots above r's. It gives
// bound if one of them cannot be read.
func (v *version) newerInTables(t *Tree, r *Record, bound vclock.Dot) vclock.Dot {
	l := t.lookups.Get().(*lookup)
	defer t.lookups.Put(l)
	defer func() { l.r = Record{} }()
	// The whole log waits for this answer, and its writer has mostly just read the key. But the cache is believed only if
	// it has nothing newer, since under a lazy policy that may be a write which came after r.
	l.r = *r
	l.found = true
	if l.searchCache(t, v, r.Token, r.Key) && dotIfNewer(l.r.Max, r).IsZero() {
		return vclock.Dot{}
	}
	// With r counted as found, the lookup ends at the first table that is older.
	l.r = *r
	l.found = true
	if l.searchTables(t, v, r.Token, r.Key) != nil {
		return bound
	}
	return dotIfNewer(l.r.Max, r)
}

// supersedingDot gives the dot above the causal record r that takes the place of r's newest write: the key's
// floor, or a later dot of the same actor. Other actors' dots stand beside it. It gives bound if the key
// cannot be read.
func (v *version) supersedingDot(t *Tree, r *Record, bound vclock.Dot) vclock.Dot {
	l := t.lookups.Get().(*lookup)
	defer t.lookups.Put(l)
	defer func() { l.r = Record{} }()
	l.searchMemtables(t, v, r.Token, r.Key)
	inCache := l.searchCache(t, v, r.Token, r.Key)
	if !inCache && l.searchTables(t, v, r.Token, r.Key) != nil {
		return bound
	}
	if l.r.Kind != Causal {
		return dotIfNewer(l.r.Max, r)
	}
	held, err := vclock.DecodeSet(l.r.Value)
	if err != nil {
		return bound
	}
	covering := held.Floor
	for _, d := range held.V {
		if d.Actor == r.Max.Actor {
			covering = higherDot(covering, d)
		}
	}
	return dotIfNewer(covering, r)
}

// mayReadTables reports whether a file may have to be read to tell Newer of some record in a batch.
func (t *Tree) mayReadTables(batch []Record) bool {
	if len(batch) == 0 {
		return false
	}
	slot := int(batch[0].Token % readSlots)
	v := t.acquireVersion(slot)
	if v == nil {
		return false
	}
	defer t.releaseVersion(v, slot)
	for i := range batch {
		if r := &batch[i]; r.Exact && (r.Kind == Causal || !v.newerBoundFromTables(t, r).IsZero()) {
			return true
		}
	}
	return false
}
