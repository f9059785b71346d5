package archive

import (
	"bytes"
	"context"
	"errors"
	"math"
	"slices"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
)

// readAheadBytes is what a reader's windows of tails take together, and likewise those of bases.
const readAheadBytes = 8 << 20

// A Sink takes the keys of a view in the order of a scan, deleted ones too. It must not keep their memory.
type Sink struct {
	Record func(*replica.KeyRecord) error
	// Blocks, unless it is nil, gets the bulk undecoded. A key is then the join of what both functions get.
	Blocks func(lsm.Blocks) error
}

// A Reader reads ascending ranges of a view. It must be closed, and is of no use after an error.
type Reader struct {
	*fetchGroup
	view    *View
	wanted  Wanted
	cursors map[*Upload]*cursor

	sink         Sink
	horizon      uint64
	blocks       lsm.Blocks                // that the sink has got of the present page
	blockRecords map[string]replica.Record // their records; nil until one is needed
	sorter       Buffer
	token        uint64
	keys         []keyVersions // of that token
}

// keyVersions are the records of one key so far, joined. Until flush, all lacks those of the base.
type keyVersions struct {
	all  replica.KeyRecord
	base replica.Record
}

// NewReader returns one that fetches ahead what is wanted, and can read nothing else.
func (v *View) NewReader(ctx context.Context, wanted Wanted) *Reader {
	return &Reader{fetchGroup: v.catalog.remote.newFetchGroup(ctx), view: v, wanted: wanted, cursors: map[*Upload]*cursor{}}
}

// Read gives the sink the keys with tokens from lo to hi.
func (r *Reader) Read(lo, hi uint64, sink Sink) error {
	r.sink = sink
	for hi = min(hi, store.LastToken); lo <= hi; {
		plan := r.view.planRead(lo)
		if err := r.executePlan(&plan, lo, min(hi, plan.hi)); err != nil {
			return err
		}
		lo = min(hi, plan.hi) + 1
		for u, c := range r.cursors {
			if u.Kind == Base && u.lastToken() < lo {
				c.close()
				delete(r.cursors, u)
			}
		}
	}
	return nil
}

func (r *Reader) cursorFor(u *Upload, cursorCount int) *cursor {
	if r.cursors[u] == nil {
		r.cursors[u] = r.open(u, r.view.catalog.lostTokensOf(u).excludeFrom(r.wanted), readAheadBytes/2/cursorCount)
	}
	return r.cursors[u]
}

func (r *Reader) executePlan(p *readPlan, lo, hi uint64) error {
	var tails []*cursor
	for _, s := range p.sources {
		c := r.cursorFor(s.Upload, len(p.sources))
		c.cutoff, tails = s.cutoff, append(tails, c)
	}
	for r.horizon = p.horizon; lo <= hi; {
		cursors := tails
		last := hi
		r.blocks = lsm.Blocks{}
		r.blockRecords = nil
		if p.base != nil && p.base.lastToken() >= lo {
			base := r.cursorFor(p.base, max(r.view.memberCount(), 2))
			if err := r.seekBasePage(base, lo); err != nil {
				return err
			}
			if !base.done && base.lo <= hi {
				cursors = append(tails, base)
				last = min(hi, base.hi)
				r.blocks = lsm.Blocks{Lo: max(lo, base.lo), Hi: last, Floor: store.HorizonDot(math.MaxUint64), Encoded: base.blocks}
			}
		}
		if len(r.blocks.Encoded) > 0 {
			if err := r.sink.Blocks(r.blocks); err != nil {
				return err
			}
		}
		if err := mergeCursors(cursors, lo, last, r.mergeRecord); err != nil {
			return err
		}
		if err := r.flush(); err != nil {
			return err
		}
		lo = last + 1
	}
	return nil
}

// seekBasePage brings a base to the first page that reaches the token. For a sink that takes no blocks it sorts
// their records in among the others.
func (r *Reader) seekBasePage(c *cursor, token uint64) error {
	if c.done || (c.size > 0 && c.hi >= token) {
		return nil
	}
	if err := c.next(token); err != nil {
		return err
	}
	c.rest = c.records
	c.record = record{}
	if r.sink.Blocks != nil || len(c.blocks) == 0 {
		return nil
	}
	r.sorter.Reset()
	for rec, err := range (lsm.Blocks{Lo: c.lo, Hi: c.hi, Encoded: c.blocks}).Records() {
		if err != nil {
			return c.corruptionError()
		}
		r.sorter.Add(&rec, 0)
	}
	err := mergeCursors([]*cursor{c}, 0, store.LastToken, func(c *cursor) error {
		rec, err := store.EngineRecord(&c.KeyRecord)
		if err != nil {
			return c.corruptionError()
		}
		r.sorter.Add(&rec, 0)
		return nil
	})
	c.records = c.records[:0]
	for _, encoded := range r.sorter.sorted {
		c.records = append(c.records, encoded...)
	}
	c.rest, c.record, c.blocks = c.records, record{}, nil
	return err
}

// mergeRecord takes in the record of a cursor, if it counts. One at or below the base's horizon does not: the base has
// it, or has purged the delete that followed.
func (r *Reader) mergeRecord(c *cursor) error {
	inBase := c.upload.Kind == Base
	if !inBase && (c.Dot.Stamp <= r.horizon || Millis(c.Dot.Stamp)+c.lag > c.cutoff) {
		return nil
	}
	if c.token != r.token {
		if err := r.flush(); err != nil {
			return err
		}
		r.token = c.token
	}
	if c.Causal { // flush would no longer know which object has the fault
		if _, err := store.LowestStamp(&c.KeyRecord); err != nil {
			return c.corruptionError()
		}
	}
	k := r.versionsOf(c.Key)
	sum := &k.all.Record
	if inBase {
		sum = &k.base
	}
	if err := mergeInto(sum, &c.Record); err != nil {
		return c.corruptionError()
	}
	return nil
}

// versionsOf finds or adds a key of the present token. It reuses the memory of earlier keys.
func (r *Reader) versionsOf(key []byte) *keyVersions {
	for i := range r.keys {
		if bytes.Equal(r.keys[i].all.Key, key) {
			return &r.keys[i]
		}
	}
	r.keys = slices.Grow(r.keys, 1)[:len(r.keys)+1]
	k := &r.keys[len(r.keys)-1]
	k.all.Key = append(k.all.Key[:0], key...)
	k.all.Record, k.base = replica.Record{Value: k.all.Value[:0]}, replica.Record{Value: k.base.Value[:0]}
	return k
}

// mergeInto joins a record into one that owns its value. Most records are copies from other owners, and cost nothing.
func mergeInto(dst, r *replica.Record) error {
	if !r.Found() || (dst.Dot == r.Dot && dst.Deadline == r.Deadline && dst.Same(*r)) {
		return nil
	}
	joined, err := replica.Join(*dst, *r)
	joined.Value = append(dst.Value[:0], joined.Value...)
	*dst = joined
	return err
}

// flush gives the sink the keys of the present token.
func (r *Reader) flush() error {
	if len(r.keys) > 1 {
		slices.SortFunc(r.keys, func(a, b keyVersions) int { return bytes.Compare(a.all.Key, b.all.Key) })
	}
	for i := range r.keys {
		k := &r.keys[i]
		tailed := k.all.Found()
		if !tailed {
			k.all.Record, k.base = k.base, k.all.Record
		} else if err := mergeInto(&k.all.Record, &k.base); err != nil {
			return errors.Join(errs.Corrupt, err)
		}
		if tailed && k.all.Causal {
			if err := r.removePurgedSiblings(k); err != nil {
				return err
			}
		}
		if err := r.sink.Record(&k.all); err != nil {
			return err
		}
	}
	r.keys = r.keys[:0]
	return nil
}

// removePurgedSiblings removes the siblings that a tail has carried along although the base has purged them (I5).
func (r *Reader) removePurgedSiblings(k *keyVersions) error {
	if lowest, err := store.LowestStamp(&k.all); err != nil {
		return errors.Join(errs.Corrupt, err)
	} else if lowest > r.horizon {
		return nil
	}
	if r.blockRecords == nil {
		r.blockRecords = map[string]replica.Record{}
		for rec, err := range r.blocks.Records() {
			sum := r.blockRecords[string(rec.Key)]
			err = errors.Join(err, mergeInto(&sum, new(store.Record(rec))))
			if err != nil {
				return err
			}
			r.blockRecords[string(rec.Key)] = sum
		}
	}
	base, err := replica.Join(k.base, r.blockRecords[string(k.all.Key)])
	if err != nil {
		return err
	}
	deletes, purged, err := replica.Forgotten(k.all.Record, base, store.HorizonDot(r.horizon))
	if !purged {
		return err
	}
	return mergeInto(&k.all.Record, &deletes)
}
