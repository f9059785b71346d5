package lsm

import (
	"math"
	"time"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/cache"
	"example.com/kvstore/lsm/internal/defences"
	"example.com/kvstore/lsm/internal/memtable"
	"example.com/kvstore/vclock"
)

// The record cache stands between the memtables and the tables.
//
// Invariant: a cached copy is the join of all visible records of its key, except those
// whose writer has inserted them into a memtable and not yet called writeThroughCache. Joining
// a copy with the memtables of any version acquired earlier thus gives the full record
// without reading a table, and reads are monotonic.
//
// Each step that changes the visible records preserves this:
//
//   - A write is shown by its memtable first, and then written through, both
//     before it is acknowledged and before the memtable can be flushed: the log's
//     goroutine seals only between groups, and other writers have entered the
//     memtable. It does not matter in which order two writes of a key, or records
//     with older dots, come: a copy is joined with each of them, or dropped.
//   - A flush moves records that were written through; a compaction that purges
//     nothing joins records to the same join. Neither outdates a copy.
//   - A compaction that purges, and whatever else puts tables in or out or keeps
//     records from being seen, goes through editAndInvalidateCache.
//   - A fill is what a full lookup found. Its ticket is older than the version it
//     read, and so it is dropped if any of the above happened to the key since.
//     cacheNearbyRecords and cacheFlushedRecords make the fills that no read asked for.
//
// Expiry is evaluated on read, for cached copies too. Absence is never cached.

// writeThroughCache writes a record through that its memtable shows by now. It is called
// before the writer leaves the memtable.
func (t *Tree) writeThroughCache(r *Record) {
	if defences.WriteThrough {
		t.cache.Update(r)
	}
}

// staleTokens says of which tokens a change of tables may outdate copies.
type staleTokens struct {
	lo, hi uint64     // all from lo to hi, both included; none if lo > hi
	tokens []uint64   // and these
	spans  base.Spans // and these
}

// nothingStale is for changes that leave every record as it is.
func nothingStale() staleTokens { return staleTokens{lo: math.MaxUint64} }

// maxStaleTokens bounds the list of a stale, which then becomes a range.
const maxStaleTokens = 1 << 16

// add adds a token of the slice from lo to hi.
func (s *staleTokens) add(token, lo, hi uint64) {
	switch {
	case s.lo <= s.hi:
	case len(s.tokens) < maxStaleTokens:
		s.tokens = append(s.tokens, token)
	default:
		s.lo = lo
		s.hi = hi
		s.tokens = nil
	}
}

// sliceBounds gives the first and the last token of a token's slice.
func (t *Tree) sliceBounds(token uint64) (lo, hi uint64) {
	lo = token >> t.sliceShift << t.sliceShift
	return lo, lo | (1<<t.sliceShift - 1)
}

// editAndInvalidateCache runs an edit that changes what a lookup finds below the memtables:
// purging, ingest, dropping a range, setting a table aside. Copies of the stale
// tokens are gone before the edit, and no read that overlaps with it fills the
// cache, so that no reader goes back behind another.
func (t *Tree) editAndInvalidateCache(s staleTokens, edit func() error) error {
	if s.lo > s.hi && len(s.tokens)+len(s.spans) == 0 {
		return edit()
	}
	if defences.FillHold {
		t.cache.BlockFills()
		defer t.cache.UnblockFills()
	}
	if s.lo <= s.hi {
		t.cache.ForgetRange(s.lo, s.hi)
	}
	if len(s.spans) > 0 {
		t.cache.ForgetSpans(s.spans)
	}
	for _, token := range s.tokens {
		t.cache.Forget(token)
	}
	return edit()
}

// beginRead gives the ticket of a read. It comes before the read acquires its
// version.
func (t *Tree) beginRead(token uint64) cache.FillTicket { return t.cache.BeginRead(token) }

// searchCache joins in the copy of the cache, with which the tables are not needed.
func (l *lookup) searchCache(t *Tree, v *version, token uint64, key []byte) bool {
	below, ok := v.maxDot(t.sliceIndex(token))
	if !ok || l.supersedesUpTo(below) {
		return false // nor is the cache
	}
	r, ok := t.cache.GetWithKnownValue(token, key, l.copied[:0], l.r.Value)
	if !ok {
		return false
	}
	if !sameMemory(r.Value, l.r.Value) { // That memory is not the lookup's own.
		l.copied = r.Value
	}
	l.mergeRecord(t, key, &r, false)
	return true
}

// fillCache puts what a lookup found, some of it in tables, into the cache.
func (l *lookup) fillCache(t *Tree, ticket cache.FillTicket, token uint64, key []byte) {
	if !l.foundInTable {
		return
	}
	r := l.r
	r.Token = token
	r.Key = key
	if !defences.FillGeneration {
		ticket = t.cache.BeginRead(token)
	}
	t.cache.Fill(ticket, &r)
}

// maxDot gives the highest dot in the tables of a slice; false when there are none.
func (v *version) maxDot(slice int) (vclock.Dot, bool) {
	if len(v.slices[slice]) == 0 {
		return vclock.Dot{}, false
	}
	return v.slices[slice][0].maxDot, true
}

// Records come into the cache ahead of their readers in two ways, so that not every key
// has to be read from a table once after an Open or a flush:
//
//   - While all tables fit into the cache, some reads of a table that is in demand bring
//     the records around their own along.
//   - A flush hands over the records that were read in its memtable; all of them, if many
//     were read and the tables fit.
//
// Both are fills like any other, and leave out a record unless memory shows that
// it is all there is of its key.

const (
	// A table is in demand when it was read minDemand times, and once for each demandShare
	// of its records. Occasional reads take no more memory than they need.
	minDemand   = 8
	demandShare = 256
	// One of warmEvery reads of such a table brings its neighbours along, which costs about as much
	// as the others together. If all did, the first readers would take every core for seconds.
	// Records above smallRecord have fewer neighbours, which cost less: down to one of warmLargeEvery.
	warmEvery, warmLargeEvery = 16, 4
	smallRecord               = 128

	// A flush hands over all records if one in readShare was read. Readers would soon ask
	// for the others, and bring whole stretches in for each.
	readShare = 4

	// bytesPerReadBit of a memtable have one mark. Every record is larger.
	bytesPerReadBit = 32
)

// countReadForWarming counts a read of f, and reports whether it is to bring its neighbours along.
func (t *Tree) countReadForWarming(v *version, f *tableFile) bool {
	if !t.cache.Fits(v.records, v.rawBytes) {
		return false
	}
	every := max(warmEvery*smallRecord/max(f.RawBytes/max(f.Count, 1), smallRecord), warmLargeEvery)
	reads := f.reads.Add(1)
	return reads > max(minDemand, f.Count/demandShare) && reads%every == 0
}

// cacheNearbyRecords fills the cache with the records around a token in a table of v.
func (t *Tree) cacheNearbyRecords(v *version, f *tableFile, o *openTable, slot int, token uint64) {
	it := o.NearbyBlocksOnce(token)
	if it == nil {
		return
	}
	l := lookup{slot: slot}
	for it.Next() {
		r := it.Record()
		ticket := t.beginRead(r.Token)
		if t.version.Load() != v { // else it is as if v were acquired now, after the ticket
			break
		}
		if v.isDropped(f, r.Token) {
			continue
		}
		l.searchMemtables(t, v, r.Token, r.Key)
		if l.found {
			continue
		}
		l.r = *r
		l.found = true
		if l.isComplete(t, v, r.Token, f) {
			t.cache.Fill(ticket, r)
		}
	}
	if err := it.Close(); err != nil {
		_ = f.noteReadError(err) // the read has its own record all the same
	}
}

// readBitIndex gives the place of a token among the marks of a memtable.
func (m *memTable) readBitIndex(token uint64) uint64 { return token >> 32 * m.numReadBits >> 32 }

// noteRead notes that a reader has found a record of the token in the memtable.
func (m *memTable) noteRead(token uint64) {
	if m.readBits.Load() == nil {
		read := base.NewBits(m.numReadBits)
		m.readBits.CompareAndSwap(nil, &read)
	}
	m.readBits.Load().Add(m.readBitIndex(token))
}

// shouldCacheAll reports whether readers are likely to ask for all records of a view of m, and the
// cache has room for them beside the tables.
func (t *Tree) shouldCacheAll(m *memTable, view *memtable.View, read *base.Bits) bool {
	n := 0
	for i := range view.Len() {
		if read.Has(m.readBitIndex(view.Token(i))) {
			n++
		}
	}
	v := t.acquireVersion(0)
	defer t.releaseVersion(v, 0)
	return n*readShare >= view.Len() && t.cache.Fits(v.records+uint64(m.Count()), v.rawBytes+uint64(m.Bytes()))
}

// cacheFlushedRecords fills the cache with those records of a view of m that readers want. m is being
// flushed, and still in the tree. That is spread over half the time of the flush; cacheFlushedRecords
// returns how long it has paused.
func (t *Tree) cacheFlushedRecords(m *memTable, view *memtable.View) (paused time.Duration) {
	read := m.readBits.Load()
	if read == nil || t.cache == nil {
		return 0
	}
	var l lookup
	began := t.elapsed()
	all := t.shouldCacheAll(m, view, read)
	for i, n := 0, 0; i < view.Len(); i++ {
		if !all && !read.Has(m.readBitIndex(view.Token(i))) {
			continue
		}
		n++
		if n%yieldRecords == 0 && !t.isFlushLagging(m, 1) {
			paused += t.paceFlush(m, began, float64(i)/float64(view.Len())/2)
		}
		r := view.At(i)
		ticket := t.beginRead(r.Token)
		v := t.acquireVersion(0)
		l.searchMemtables(t, v, r.Token, r.Key)
		if l.isComplete(t, v, r.Token, nil) {
			t.cache.Fill(ticket, &l.r)
		}
		t.releaseVersion(v, 0)
	}
	return paused
}
