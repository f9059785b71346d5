package lsm

import (
	"time"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/memtable"
)

// Records come into the cache ahead of their readers in two ways, so that not every key
// has to be read from a table once after an Open or a flush:
//
//   - While all tables fit into the cache, some reads of a table that is in demand bring
//     the records around their own along.
//   - A flush hands over the records that were read in its memtable; all of them, if many
//     were read and the tables fit.
//
// Both are fills like any other (cached.go), and leave out a record unless memory shows that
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

	// markBytes of a memtable have one mark. Every record is larger.
	markBytes = 32
)

// inDemand counts a read of f, and reports whether it is to bring its neighbours along.
func (t *Tree) inDemand(v *version, f *tableFile) bool {
	if !t.cache.Fits(v.records, v.rawBytes) {
		return false
	}
	every := max(warmEvery*smallRecord/max(f.RawBytes/max(f.Count, 1), smallRecord), warmLargeEvery)
	reads := f.reads.Add(1)
	return reads > max(minDemand, f.Count/demandShare) && reads%every == 0
}

// warmAround fills the cache with the records around a token in a table of v.
func (t *Tree) warmAround(v *version, f *tableFile, o *opened, slot int, token uint64) {
	it := o.Stretch(token)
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
		if v.hides(f, r.Token) {
			continue
		}
		if l.memory(t, v, r.Token, r.Key); l.found {
			continue
		}
		if l.r, l.found = *r, true; l.complete(t, v, r.Token, f) {
			t.cache.Fill(ticket, r)
		}
	}
	if err := it.Close(); err != nil {
		_ = f.hurt(err) // the read has its own record all the same
	}
}

// mark gives the place of a token among the marks of a memtable.
func (m *mem) mark(token uint64) uint64 { return token >> 32 * m.marks >> 32 }

// noteRead notes that a reader has found a record of the token in the memtable.
func (m *mem) noteRead(token uint64) {
	if m.read.Load() == nil {
		read := base.NewBits(m.marks)
		m.read.CompareAndSwap(nil, &read)
	}
	m.read.Load().Add(m.mark(token))
}

// wantsAll reports whether readers are likely to ask for all records of a view of m, and the
// cache has room for them beside the tables.
func (t *Tree) wantsAll(m *mem, view *memtable.View, read *base.Bits) bool {
	n := 0
	for i := range view.Len() {
		if read.Has(m.mark(view.Token(i))) {
			n++
		}
	}
	v := t.acquire(0)
	defer t.release(v, 0)
	return n*readShare >= view.Len() && t.cache.Fits(v.records+uint64(m.Count()), v.rawBytes+uint64(m.Bytes()))
}

// handOver fills the cache with those records of a view of m that readers want. m is being
// flushed, and still in the tree. That is spread over half the time of the flush; handOver
// returns how long it has paused.
func (t *Tree) handOver(m *mem, view *memtable.View) (paused time.Duration) {
	read := m.read.Load()
	if read == nil || t.cache == nil {
		return 0
	}
	var l lookup
	began := t.elapsed()
	all := t.wantsAll(m, view, read)
	for i, n := 0, 0; i < view.Len(); i++ {
		if !all && !read.Has(m.mark(view.Token(i))) {
			continue
		}
		if n++; n%yieldRecords == 0 && !t.lags(m, 1) {
			paused += t.spread(m, began, float64(i)/float64(view.Len())/2)
		}
		r := view.At(i)
		ticket := t.beginRead(r.Token)
		v := t.acquire(0)
		if l.memory(t, v, r.Token, r.Key); l.complete(t, v, r.Token, nil) {
			t.cache.Fill(ticket, &l.r)
		}
		t.release(v, 0)
	}
	return paused
}
