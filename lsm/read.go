package lsm

import (
	"bytes"
	"cmp"
	"iter"
	"slices"

	"example.com/kvstore/internal/base/prefetch"
	"example.com/kvstore/internal/base/worst"
	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/cache"
	"example.com/kvstore/lsm/internal/defences"
	"example.com/kvstore/lsm/internal/table"
	"example.com/kvstore/vclock"
)

// A lookup is the memory of one read. A record found in a table aliases the
// scratch that it was read with, so that the next table needs the other one.
type lookup struct {
	slot         int // where its versions are counted; a core tends to get the lookups that it had
	scratch      [2]table.Scratch
	copied       []byte // memory for the cache's copy of a value, a segment at most
	freeScratch  int    // the scratch that holds nothing of r
	r            Record
	found        bool
	foundInTable bool // some of r was in a table
}

// holdLargeReadSlots sets table.Scratch.HoldLargeReadSlot, and gives up what was kept.
func (l *lookup) holdLargeReadSlots(keep bool) {
	l.releaseLargeReadSlots()
	l.scratch[0].HoldLargeReadSlot, l.scratch[1].HoldLargeReadSlot = keep, keep
}

func (l *lookup) releaseLargeReadSlots() {
	l.scratch[0].ReleaseLargeReadSlot()
	l.scratch[1].ReleaseLargeReadSlot()
}

// mergeRecord takes in a record that may alias the free scratch.
func (l *lookup) mergeRecord(t *Tree, key []byte, r *Record, inScratch bool) {
	switch {
	case !l.found:
		l.r = *r
		l.found = true
		l.keepScratch(inScratch)
	case l.r.Kind == Causal || r.Kind == Causal || l.r.Max == r.Max:
		before := l.r.Value
		l.r.Key = key // its own may be in a scratch that another table was read with
		l.r = t.mergeRecords(l.r, *r)
		switch {
		case sameMemory(l.r.Value, before):
		case sameMemory(l.r.Value, r.Value):
			l.keepScratch(inScratch)
		default:
			l.r.Value = bytes.Clone(l.r.Value) // it may be a part of either scratch
		}
	case l.r.Max.Less(r.Max):
		l.r = *r
		l.keepScratch(inScratch)
	}
}

// keepScratch notes that the result is now the record that was read last. If that is in a scratch, the other one is free.
func (l *lookup) keepScratch(inScratch bool) {
	if inScratch {
		l.freeScratch = 1 - l.freeScratch
	}
}

// sameMemory reports whether a and b are one slice that is not empty.
func sameMemory(a, b []byte) bool { return len(a) > 0 && len(a) == len(b) && &a[0] == &b[0] }

// supersedesUpTo reports whether nothing with dots up to d can change the result. Only
// a plain record above d does: a causal one may lack siblings that are below.
func (l *lookup) supersedesUpTo(d vclock.Dot) bool {
	if !l.found || (l.r.Kind == Causal && defences.EndPlain) {
		return false
	}
	return d.Less(l.r.Max) || (d == l.r.Max && !defences.EndStrict)
}

// searchMemtables looks into the memtables, and gives the newest that has the key.
func (l *lookup) searchMemtables(t *Tree, v *version, token uint64, key []byte) (newest *memTable) {
	l.r = Record{}
	l.found = false
	l.foundInTable = false
	for _, m := range v.mems {
		if r, ok := m.Get(token, key); ok {
			l.mergeRecord(t, key, &r, false)
			newest = cmp.Or(newest, m)
		}
	}
	return newest
}

// beginUserRead is memory for a caller's read, which the background takes note of.
func (l *lookup) beginUserRead(t *Tree, v *version, token uint64, key []byte) {
	t.pacing.readers.reads[l.slot].Add(1)
	if m := l.searchMemtables(t, v, token, key); m != nil {
		m.noteRead(token)
	}
}

// searchTables looks into the tables, highest max dot first.
func (l *lookup) searchTables(t *Tree, v *version, token uint64, key []byte) error {
	grace := &t.metadata.rcu
	in := grace.enter(l.slot)
	for _, u := range v.slices[t.sliceIndex(token)] {
		if l.supersedesUpTo(u.maxDot) {
			break
		}
		f := u.findTable(token)
		if f == nil || l.supersedesUpTo(f.MaxDot) || !f.mayContainInRCU(token) || v.isDropped(f, token) {
			continue
		}
		asked := f.filter.Load() != nil
		leaveRCU(in)
		if err := l.searchTable(t, v, f, asked, token, key); err != nil {
			return err
		}
		in = grace.enter(l.slot)
	}
	leaveRCU(in)
	return v.checkNotLost(token, l)
}

// searchTable looks into one table. asked says that its filter was in memory, and admits the token.
func (l *lookup) searchTable(t *Tree, v *version, f *tableFile, filterChecked bool, token uint64, key []byte) error {
	l.releaseLargeReadSlots()
	o, err := f.openWithSlot(l.slot)
	if err != nil {
		return err
	}
	if !filterChecked && !f.mayContain(l.slot, token) {
		t.releaseResources(o.file, o.index)
		return nil
	}
	t.stats.tableReads.Add(1)
	r, ok, err := o.Get(token, key, &l.scratch[l.freeScratch])
	if ok && t.countReadForWarming(v, f) {
		l.releaseLargeReadSlots()
		t.cacheNearbyRecords(v, f, &o, l.slot, token)
	}
	t.releaseResources(o.file, o.index)
	if err != nil {
		return f.noteReadError(err)
	}
	if ok {
		l.mergeRecord(t, key, &r, true)
		l.foundInTable = true
	} else {
		t.stats.falsePositives.Add(1)
	}
	return nil
}

// searchAll looks everywhere, memtables first, and keeps a copy of what it had to read
// from tables. The ticket is older than the version.
func (l *lookup) searchAll(t *Tree, v *version, ticket cache.FillTicket, token uint64, key []byte) error {
	l.beginUserRead(t, v, token, key)
	if l.searchCache(t, v, token, key) {
		return nil
	}
	if err := l.searchTables(t, v, token, key); err != nil {
		return err
	}
	l.fillCache(t, ticket, token, key)
	return nil
}

// Get gives a copy of the value of a key: not ok when there is none, or it was
// deleted, or has expired. Of a causal record it is the newest live sibling.
func (t *Tree) Get(key []byte) (value []byte, ok bool, err error) { return t.AppendGet(nil, key) }

// AppendGet is Get, appending the value to dst. It allocates nothing when dst is
// large enough and the key is in a memtable, in the cache, or in a table that was
// read before.
func (t *Tree) AppendGet(dst, key []byte) ([]byte, bool, error) {
	token := base.Token(key)
	ticket := t.beginRead(token)
	l := t.lookups.Get().(*lookup)
	v := t.acquireVersion(l.slot)
	if v == nil {
		t.lookups.Put(l)
		return dst, false, ErrClosed
	}
	err := l.searchAll(t, v, ticket, token, key)
	ok := false
	if err == nil && l.found {
		var value []byte
		if value, ok, err = t.liveValue(&l.r); ok {
			dst = append(dst, value...)
		}
	}
	l.r = Record{}
	t.releaseVersion(v, l.slot)
	t.lookups.Put(l)
	return dst, ok, err
}

// liveValue gives the value that a reader of r sees.
func (t *Tree) liveValue(r *Record) (value []byte, ok bool, err error) {
	switch r.Kind {
	case Tombstone:
		return nil, false, nil
	case Value:
		return r.Value, !t.isExpired(r.Deadline), nil
	}
	s, err := vclock.DecodeSet(r.Value)
	if err != nil {
		return nil, false, err
	}
	for i := range s.Siblings {
		if b := &s.Siblings[i]; !b.Tombstone && !t.isExpired(b.Deadline) {
			return b.Value, true, nil
		}
	}
	return nil, false, nil
}

func (t *Tree) isExpired(deadline int64) bool {
	return deadline != 0 && deadline <= t.o.Now().UnixMilli()
}

// Read gives all that the tree knows of a key, with dots, kind and deadline; a
// deleted key has a record too. The record's slices are the caller's own.
func (t *Tree) Read(key []byte) (Record, bool, error) { return t.ReadToken(base.Token(key), key) }

// ReadToken is Read for a key with the given token.
func (t *Tree) ReadToken(token uint64, key []byte) (r Record, found bool, err error) {
	err = t.Visit(token, key, func(own Record, ok bool) {
		r = own
		found = ok
		if ok {
			r.Key, r.Value = bytes.Clone(key), bytes.Clone(own.Value)
		}
	})
	return r, found, err
}

// Visit is ReadToken without a copy of the value. Unless it fails it calls visit with the record, or with the zero
// Record if there is none. The record is the tree's, and valid until visit returns, which must not block.
func (t *Tree) Visit(token uint64, key []byte, visit func(r Record, found bool)) error {
	ticket := t.beginRead(token)
	l := t.lookups.Get().(*lookup)
	defer t.lookups.Put(l)
	v := t.acquireVersion(l.slot)
	if v == nil {
		return ErrClosed
	}
	defer t.releaseVersion(v, l.slot)
	l.holdLargeReadSlots(true)
	defer l.holdLargeReadSlots(false)
	err := l.searchAll(t, v, ticket, token, key)
	if err == nil {
		visit(l.r, l.found)
	}
	l.r = Record{}
	return err
}

// isComplete reports, from memory, whether there is no more of the key than was found: not in
// what was lost, nor in a table other than the one that was read, if any.
func (l *lookup) isComplete(t *Tree, v *version, token uint64, read *tableFile) bool {
	in := t.metadata.rcu.enter(l.slot)
	defer leaveRCU(in)
	for _, u := range v.slices[t.sliceIndex(token)] {
		if l.supersedesUpTo(u.maxDot) {
			break
		}
		if f := u.findTable(token); f != nil && f != read && !l.supersedesUpTo(f.MaxDot) && f.mayContainInRCU(token) {
			return false
		}
	}
	return v.checkNotLost(token, l) == nil
}

// ReadMemory is ReadToken from memory alone: it never touches the disk and never
// blocks. Not certain means that a table may hold more of the key, or that the
// tree is closed. The record's value is appended to dst, so that it is dst's
// memory where that suffices; its key is the argument.
func (t *Tree) ReadMemory(token uint64, key, dst []byte) (r Record, found, certain bool) {
	l := t.lookups.Get().(*lookup)
	defer t.lookups.Put(l)
	v := t.acquireVersion(l.slot)
	if v == nil {
		return Record{}, false, false
	}
	defer t.releaseVersion(v, l.slot)
	certain = l.searchMemory(t, v, token, key)
	r = l.r
	found = l.found
	if found {
		n := len(dst)
		r.Key = key
		r.Value = append(dst, r.Value...)[n:]
	}
	l.r = Record{}
	return r, found, certain
}

// VisitMemory is Visit from memory alone, as ReadMemory reads. It calls visit only if memory is certain.
func (t *Tree) VisitMemory(token uint64, key []byte, visit func(r Record, found bool)) (certain bool) {
	l := t.lookups.Get().(*lookup)
	defer t.lookups.Put(l)
	v := t.acquireVersion(l.slot)
	if v == nil {
		return false
	}
	defer t.releaseVersion(v, l.slot)
	certain = l.searchMemory(t, v, token, key)
	if certain {
		visit(l.r, l.found)
	}
	l.r = Record{}
	return certain
}

// searchMemory looks into the memtables and the cache, and reports whether no table can add to what it has found.
func (l *lookup) searchMemory(t *Tree, v *version, token uint64, key []byte) bool {
	l.beginUserRead(t, v, token, key)
	return !worst.Caches && (l.searchCache(t, v, token, key) || l.isComplete(t, v, token, nil))
}

// Overwritten reports, from memory, whether what was written last of a token are plain
// records above d: they supersede whatever has dots up to d, at their keys.
func (t *Tree) Overwritten(token uint64, d vclock.Dot) bool {
	some := false
	all := true
	t.Latest(token, func(r Record) {
		some = true
		all = all && r.Kind != Causal && d.Less(r.Max)
	})
	return some && all
}

// Latest visits, from memory, what was written last of a token: a record of each key. They
// are the tree's, and visit must not call it.
func (t *Tree) Latest(token uint64, visit func(Record)) {
	v := t.acquireVersion(0)
	if v == nil {
		return
	}
	defer t.releaseVersion(v, 0)
	for _, m := range v.mems {
		some := false
		m.VisitToken(token, func(r Record) {
			some = true
			visit(r)
		})
		if some {
			return
		}
	}
}

// Scan gives the records with tokens from lo to hi, both included, in (token,
// key) order, deleted keys too: all that was in the tree at one instant during
// the first step. A record's slices are valid until the next step. After an
// error the scan ends; so it does, with ErrCorrupt, where a damaged range begins.
// It holds on to the tables that it reads until it ends.
func (t *Tree) Scan(lo, hi uint64) iter.Seq2[Record, error] {
	return t.scan(lo, hi, vclock.Dot{}, false)
}

// ScanAbove is a Scan that skips tables without any dot above floor, and does not
// even open them. So it gives every key whose record has a dot above floor, and
// some others; a causal record may lack siblings at or below floor, which are in a
// table that was skipped.
func (t *Tree) ScanAbove(lo, hi uint64, floor vclock.Dot) iter.Seq2[Record, error] {
	return t.scan(lo, hi, floor, false)
}

// Salvage is Scan without regard to damaged ranges: it gives what is left of
// them.
func (t *Tree) Salvage(lo, hi uint64) iter.Seq2[Record, error] {
	return t.scan(lo, hi, vclock.Dot{}, true)
}

// SalvageAbove is ScanAbove without regard to damaged ranges.
func (t *Tree) SalvageAbove(lo, hi uint64, floor vclock.Dot) iter.Seq2[Record, error] {
	return t.scan(lo, hi, floor, true)
}

func (t *Tree) scan(lo, hi uint64, floor vclock.Dot, salvage bool) iter.Seq2[Record, error] {
	return func(yield func(Record, error) bool) {
		v := t.acquireVersion(0)
		if v == nil {
			yield(Record{}, ErrClosed)
			return
		}
		defer t.releaseVersion(v, 0)
		t.scanVersion(v, lo, hi, salvage, func(f *tableFile) bool { return !floor.Less(f.MaxDot) }, yield)
	}
}

// scanVersion scans a version that the caller holds, without the tables to skip.
func (t *Tree) scanVersion(v *version, lo, hi uint64, salvage bool, skip func(*tableFile) bool, yield func(Record, error) bool) {
	lost, damaged := v.firstDamagedRange(lo, hi)
	if damaged && !salvage {
		if lost.Lo == lo {
			yield(Record{}, lost.corruptionError())
			return
		}
		hi = lost.Lo - 1
	}
	var cursors []cursor
	defer func() {
		for _, c := range cursors {
			c.Close()
		}
	}()
	for _, m := range v.mems {
		cursors = append(cursors, &memCursor{c: m.Cursor(lo, hi)})
	}
	for s := t.sliceIndex(lo); lo <= hi && s <= t.sliceIndex(hi); s++ {
		for _, u := range v.slices[s] {
			files := slices.DeleteFunc(slices.Clone(u.tablesBetween(lo, hi)), skip)
			if lo == hi {
				files = slices.DeleteFunc(files, func(f *tableFile) bool { return !f.mayContain(0, lo) })
			}
			if len(files) > 0 {
				cursors = append(cursors, &runCursor{v: v, files: files, lo: lo, hi: hi})
			}
		}
	}
	m := t.newMerger(cursors)
	withinGroup := isWithinGroup(lo, hi)
	var tally scanTally
	defer t.noteGroupGarbage(&tally)
	for m.Next() {
		if t.closing.Load() {
			yield(Record{}, ErrClosed)
			return
		}
		r := m.Record()
		if withinGroup {
			tally.add(r, t.isDeadBehindHorizon(r))
		}
		if !yield(*r, nil) {
			return
		}
	}
	tally.reached = hi
	switch err := m.Err(); {
	case err != nil:
		yield(Record{}, err)
	case damaged && !salvage:
		yield(Record{}, lost.corruptionError())
	}
}

// PrefetchTokens is how many tokens are best given to one Prefetch.
const PrefetchTokens = 32

// Prefetch has the processor fetch what memory holds of tokens that are about to be read or
// written. A lookup otherwise spends most of its time waiting, first for the index and then for
// the record. It changes nothing and never touches the disk.
func (t *Tree) Prefetch(tokens ...uint64) {
	l := t.lookups.Get().(*lookup)
	if v := t.acquireVersion(l.slot); v != nil {
		mems := v.mems[:1]
		// A read also sets its mark (see noteRead) and searches the sealed memtables. Without readers
		// the active one is enough.
		if read := v.mems[0].readBits.Load(); read != nil {
			for _, token := range tokens {
				prefetch.Word(read.Word(v.mems[0].readBitIndex(token)))
			}
			mems = v.mems
		}
		t.prefetch(mems, tokens)
		t.releaseVersion(v, l.slot)
	}
	t.lookups.Put(l)
}

func (t *Tree) prefetch(mems []*memTable, tokens []uint64) {
	for _, token := range tokens {
		for _, m := range mems {
			m.PrefetchSlot(token)
		}
		t.cache.PrefetchSlot(token)
	}
	for _, token := range tokens {
		for _, m := range mems {
			m.PrefetchRecord(token)
		}
		t.cache.PrefetchRecord(token)
	}
}
