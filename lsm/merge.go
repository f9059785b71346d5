package lsm

import (
	"bytes"
	"errors"
	"math"
	"slices"

	"example.com/kvstore/lsm/internal/defences"
	"example.com/kvstore/lsm/internal/manifest"
	"example.com/kvstore/lsm/internal/memtable"
	"example.com/kvstore/lsm/internal/table"
	"example.com/kvstore/vclock"
)

// A cursor walks records in (token, key) order, each key once.
type cursor interface {
	Next() bool
	Record() *Record // until Next
	Err() error
	Close() error
}

// viewCursor walks a memtable's view.
type viewCursor struct {
	view *memtable.View
	next int
	r    Record
}

func (c *viewCursor) Next() bool {
	if c.next == c.view.Len() {
		return false
	}
	c.r = c.view.At(c.next)
	c.next++
	return true
}

func (c *viewCursor) Record() *Record { return &c.r }
func (c *viewCursor) Err() error      { return nil }

func (c *viewCursor) Close() error {
	c.view.Close()
	return nil
}

// memCursor walks a range of a memtable for a scan, which may stop early.
type memCursor struct {
	c memtable.Cursor
	r Record
}

func (c *memCursor) Next() bool      { return c.c.Next(&c.r) }
func (c *memCursor) Record() *Record { return &c.r }
func (c *memCursor) Err() error      { return nil }

func (c *memCursor) Close() error {
	c.c.Close()
	return nil
}

// runCursor walks the tables of a run, one after the other.
type runCursor struct {
	files  []*tableFile // the one that is walked and those still to come
	lo, hi uint64
	v      *version    // says what of the tables was dropped
	it     *table.Iter // nil before the first table and after the last
	in     openTable   // what it walks
	err    error
}

func (c *runCursor) Next() bool {
	for {
		switch {
		case c.it != nil && c.it.Next():
			if !c.v.isDropped(c.files[0], c.it.Record().Token) {
				return true
			}
			continue
		case c.err != nil:
			return false
		case c.it != nil:
			c.err = c.files[0].noteReadError(errors.Join(c.it.Err(), c.it.Close()))
			if c.err != nil {
				return false
			}
			c.files = c.files[1:]
			c.it = nil
			c.err = c.in.release()
			if c.err != nil {
				return false
			}
		}
		if len(c.files) == 0 {
			return false
		}
		lo, ok := c.v.firstVisible(c.files[0], c.lo, c.hi)
		if !ok {
			c.files = c.files[1:]
			continue
		}
		c.in, c.err = c.files[0].open()
		if c.err != nil {
			return false
		}
		c.it = c.in.Iter(lo, c.hi)
	}
}

func (c *runCursor) Record() *Record { return c.it.Record() }
func (c *runCursor) Err() error      { return c.err }

func (c *runCursor) Close() error {
	if c.it == nil {
		return nil
	}
	err := errors.Join(c.it.Close(), c.in.release())
	c.it = nil
	return err
}

// A merger walks several cursors as one and joins their records of each key. It
// is a cursor itself.
type merger struct {
	t       *Tree
	cursors []cursor
	live    []cursorHead // those that have a record, the lowest one last
	taken   []cursor     // those whose record is in r; advanced by Next
	r       Record
	bytes   int // of the keys and values that were joined into r
	err     error
}

// A cursorHead is a cursor and its record.
type cursorHead struct {
	token uint64
	r     *Record
	c     cursor
}

func (t *Tree) newMerger(cursors []cursor) *merger {
	return &merger{t: t, cursors: cursors, taken: append([]cursor(nil), cursors...)}
}

func (m *merger) Next() bool {
	if m.err != nil {
		return false
	}
	for _, c := range m.taken {
		if c.Next() {
			m.insert(c)
		} else if m.err = c.Err(); m.err != nil {
			return false
		}
	}
	m.taken = m.taken[:0]
	n := len(m.live) - 1
	if n < 0 {
		return false
	}
	first := m.live[n]
	m.r = *first.r
	m.taken = append(m.taken, first.c)
	m.bytes = len(first.r.Key) + len(first.r.Value)
	for ; n > 0 && m.live[n-1].token == first.token && bytes.Equal(m.live[n-1].r.Key, first.r.Key); n-- {
		same := m.live[n-1]
		m.r = m.t.mergeRecords(m.r, *same.r)
		m.taken = append(m.taken, same.c)
		m.bytes += len(same.r.Key) + len(same.r.Value)
	}
	m.live = m.live[:n]
	return true
}

// insert puts a cursor that has a record in its place. That of a large run is seldom far from the end.
func (m *merger) insert(c cursor) {
	r := c.Record()
	i := len(m.live)
	m.live = append(m.live, cursorHead{})
	for ; i > 0; i-- {
		other := &m.live[i-1]
		if other.token > r.Token || (other.token == r.Token && bytes.Compare(other.r.Key, r.Key) >= 0) {
			break
		}
		m.live[i] = *other
	}
	m.live[i] = cursorHead{r.Token, r, c}
}

func (m *merger) Record() *Record { return &m.r }
func (m *merger) Err() error      { return m.err }

func (m *merger) Close() error {
	var errs []error
	for _, c := range m.cursors {
		errs = append(errs, c.Close())
	}
	return errors.Join(errs...)
}

// canPurge reports whether a record that a compaction of the given runs has
// joined may be left out of its output. What other compactions of the slice do
// meanwhile does not matter: they bring nothing that was not here before.
//
// Invariant I5: only a record without any live value goes, only when it is
// behind the horizon, so that nothing older will arrive, and only when nothing
// outside the compaction, memtables included, may hold the key with a min dot
// at or below it, so that nothing older is here. The horizon is read first: what
// arrives after that is newer. The log is such a source for the keys of a table
// that may have strays, unless the caller will have flushed those.
func (t *Tree) canPurge(r *Record, inputs []*run, flushed bool) bool {
	if defences.PurgeInOrder && !t.isDeadBehindHorizon(r) {
		return false
	}
	v := t.acquireVersion(0)
	if v == nil {
		return false
	}
	defer t.releaseVersion(v, 0)
	for _, m := range v.mems {
		if old, ok := m.Get(r.Token, r.Key); ok && !r.Max.Less(old.Min) && defences.PurgeMemtables {
			return false
		}
	}
	for _, u := range v.slices[t.sliceIndex(r.Token)] {
		f := u.findTable(r.Token)
		if f == nil || r.Max.Less(f.MinDot) || (slices.Contains(inputs, u) && (flushed || !f.mayHaveStrays())) {
			continue
		}
		o, err := f.open()
		if err != nil {
			return false
		}
		t.releaseResources(o.file, o.index) // it has loaded the filter, if there is room
		if f.mayContain(0, r.Token) && defences.PurgeTables {
			return false
		}
	}
	return defences.PurgeInOrder || t.isDeadBehindHorizon(r)
}

// awaitsHorizon reports whether a record may be dropped once the horizon is past it.
func (t *Tree) awaitsHorizon(r *Record) bool {
	return (r.Kind != Value || r.Deadline != 0) && t.o.Horizon != nil && t.o.Horizon(r.Token).Less(r.Max)
}

// isDeadBehindHorizon reports whether all that r holds is behind the horizon and neither value
// nor needed as a tombstone there.
func (t *Tree) isDeadBehindHorizon(r *Record) bool {
	if r.Kind == Value && r.Deadline == 0 {
		return false
	}
	if t.o.Horizon == nil {
		// Put and Delete are stamped in the order in which they begin, so that
		// nothing older of this actor is still to come.
		return r.Kind == Tombstone && r.Max.Actor == LocalActor
	}
	h := t.o.Horizon(r.Token)
	if h.Less(r.Max) && defences.PurgeHorizon {
		return false
	}
	switch r.Kind {
	case Tombstone:
		return true
	case Value:
		return t.isExpiredEverywhere(r.Deadline, h)
	}
	s, err := vclock.DecodeSet(r.Value)
	if err != nil {
		return false
	}
	for i := range s.Siblings {
		if b := &s.Siblings[i]; !b.Tombstone && !t.isExpiredEverywhere(b.Deadline, h) {
			return false
		}
	}
	return true
}

// isExpiredEverywhere reports whether the deadline of a value is behind the horizon, so that
// all replicas agree that it has expired, and behind the own clock: stamps, and the
// horizon with them, may be ahead of the time.
func (t *Tree) isExpiredEverywhere(deadline int64, h vclock.Dot) bool {
	deadline = vclock.Expiry(deadline)
	return deadline > 0 && uint64(deadline) < h.Stamp>>stampShift && deadline < t.o.Now().UnixMilli()
}

// tableHorizon gives the lowest horizon of a table's tokens, as far as a few of them
// tell: it only advises.
func (t *Tree) tableHorizon(f *manifest.Table) vclock.Dot {
	low := t.o.Horizon(f.MinToken)
	for _, token := range [...]uint64{f.MinToken + (f.MaxToken-f.MinToken)/2, f.MaxToken} {
		if h := t.o.Horizon(token); h.Less(low) {
			low = h
		}
	}
	return low
}

// stampShift is where the milliseconds of a stamp begin.
const stampShift = 16

// A record whose value has expired must stay until the horizon has passed its deadline, since it hides
// older writes. Its value need not. A compaction therefore strips the record: it drops the value and
// negates the deadline. A negative deadline has passed by every clock, so no reader takes the rest for an
// empty value, and it loses the join with a whole copy of the same write.
//
// Causal records stay whole, because replicas compare them by their bytes.

// expiredBefore is Options.ExpiredBefore, or a time before all deadlines.
func (t *Tree) expiredBefore() int64 {
	if t.o.ExpiredBefore == nil {
		return math.MinInt64
	}
	return t.o.ExpiredBefore()
}

// strippableBytes is how many bytes of r's value may go once it has expired.
func (t *Tree) strippableBytes(r *Record) int {
	switch {
	case r.Kind != Value || r.Deadline <= 0:
		return 0
	case t.o.HeaderBytes != nil:
		return len(r.Value) - t.o.HeaderBytes(r)
	}
	return len(r.Value)
}

// stripExpiredValue strips r if its deadline is before the given time, and reports whether it did.
func (t *Tree) stripExpiredValue(r *Record, expiredBefore int64) bool {
	if r.Deadline >= expiredBefore {
		return false
	}
	n := t.strippableBytes(r)
	if n > 0 {
		r.Value = r.Value[:len(r.Value)-n]
		r.Deadline = -r.Deadline
	}
	return n > 0
}
