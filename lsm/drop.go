package lsm

import (
	"fmt"
	"iter"
	"slices"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/manifest"
)

// maxDropRanges bounds the ranges of one drop. Its edit takes about 20 bytes for each
// range and run, and must fit into a frame of the manifest.
const maxDropRanges = 1 << 15

// DropRange atomically removes all records with tokens from lo to hi, inclusive, that
// were written before the call, and clears any damage in the range. It is durable on
// return. Concurrent writes may or may not survive; later writes do, even if they
// repeat a dropped record. Tables within the range are deleted, and overlapping ones
// shed the records at their next compaction, or once the tree is idle or short of space.
func (t *Tree) DropRange(lo, hi uint64) error {
	return t.DropRanges(func(yield func(lo, hi uint64) bool) { yield(lo, hi) })
}

// DropRanges is DropRange for up to 32,768 ascending, disjoint ranges; anything else is
// ErrInvalid. All are dropped or none, for about the cost of one.
func (t *Tree) DropRanges(spans iter.Seq2[uint64, uint64]) error {
	set, err := collectSpans(spans)
	if err != nil {
		return err
	}
	if !t.hold() {
		return ErrClosed
	}
	defer t.letGo()
	if len(set) == 0 {
		return nil
	}
	// What is in memory and in the log goes to tables first: then recovery has
	// nothing left that could bring it back.
	if err := t.flushStrays(); err != nil {
		return err
	}
	t.edits <- struct{}{}
	defer func() { <-t.edits }()
	if err := t.writable(); err != nil {
		return err
	}
	d := t.planDrop(set)
	if d.empty() {
		return nil
	}
	defer kick(t.compactKick)
	gone := nothingStale()
	gone.spans = set
	return t.changeBelow(gone, func() error { return t.editHeld(d.edit, d.change) })
}

// collectSpans checks the ranges of a drop and joins adjacent ones.
func collectSpans(spans iter.Seq2[uint64, uint64]) (base.Spans, error) {
	var all []base.Span
	for lo, hi := range spans {
		switch n := len(all); {
		case lo > hi:
			return nil, fmt.Errorf("%w: a range of tokens from %016x to %016x", ErrInvalid, lo, hi)
		case n > 0 && lo <= all[n-1].Hi:
			return nil, fmt.Errorf("%w: a range of tokens from %016x follows one up to %016x", ErrInvalid, lo, all[n-1].Hi)
		case n == maxDropRanges:
			return nil, fmt.Errorf("%w: more than %d ranges of tokens", ErrInvalid, maxDropRanges)
		}
		all = append(all, base.Span{Lo: lo, Hi: hi})
	}
	return base.Spans(nil).With(all...), nil
}

// A drop is what a range drop does to a version.
type drop struct {
	edit  manifest.Edit
	runs  []*run       // with tables that change
	whole []*tableFile // tables that go
}

func (d *drop) change(v *version) {
	for _, f := range d.whole {
		f.obsolete.Store(true)
	}
	for _, r := range d.runs {
		v.replace([]*run{r}, slices.DeleteFunc(slices.Clone(r.files), func(f *tableFile) bool {
			return f.obsolete.Load()
		}))
	}
}

func (d *drop) empty() bool { return len(d.runs) == 0 && len(d.edit.Heal) == 0 }

// planDrop plans the removal of set. The caller holds t.edits. Partly dropped runs are
// replaced by new ones, which invalidates any compaction that is reading them.
func (t *Tree) planDrop(set base.Spans) *drop {
	d := &drop{}
	state := t.manifest.State()
	for _, x := range state.Damaged {
		for _, span := range set.Meeting(x.Span) {
			d.edit.Heal = append(d.edit.Heal, manifest.Part{File: x.File, Span: span})
		}
	}
	v := t.acquire(0)
	defer t.release(v, 0)
	for _, s := range v.slices {
		for _, r := range s {
			before := len(d.edit.Drop) + len(d.whole)
			for _, f := range r.files {
				if spans := set.Meeting(f.span()); len(spans) > 0 {
					d.take(f, f.left(v.dropped[f.ID]), spans)
				}
			}
			if len(d.edit.Drop)+len(d.whole) > before {
				d.runs = append(d.runs, r)
			}
		}
	}
	return d
}

// take removes spans from what is left of a table.
func (d *drop) take(f *tableFile, left, spans base.Spans) {
	if len(left.Without(spans...)) == 0 {
		d.whole = append(d.whole, f)
		d.edit.Remove = append(d.edit.Remove, f.ID)
		return
	}
	for _, span := range spans {
		if len(left.Meeting(span)) > 0 {
			d.edit.Drop = append(d.edit.Drop, manifest.Part{File: f.ID, Span: span})
		}
	}
}

// span is the range of the table's tokens.
func (f *tableFile) span() base.Span { return base.Span{Lo: f.MinToken, Hi: f.MaxToken} }

// left is the part of its range that is not dropped.
func (f *tableFile) left(dropped base.Spans) base.Spans {
	return base.Spans{f.span()}.Without(dropped...)
}

// droppedShare is the part of a table's token range that was dropped.
func (v *version) droppedShare(f *tableFile) float64 {
	gone := 0.0
	for _, x := range v.dropped[f.ID].Meeting(f.span()) {
		gone += float64(min(x.Hi, f.MaxToken)-max(x.Lo, f.MinToken)) + 1
	}
	return gone / (float64(f.MaxToken-f.MinToken) + 1)
}

// droppedIn estimates the records of a table that were dropped.
func (v *version) droppedIn(f *tableFile) uint64 {
	return uint64(float64(f.Count) * v.droppedShare(f))
}

// hides reports whether the token's records in the table were dropped.
func (v *version) hides(f *tableFile, token uint64) bool {
	return v.dropped != nil && v.dropped[f.ID].Contains(token)
}

// hidesAny reports whether any of the table's tokens from lo to hi were dropped.
func (v *version) hidesAny(f *tableFile, lo, hi uint64) bool {
	return len(v.dropped[f.ID].Meeting(base.Span{Lo: lo, Hi: hi})) > 0
}
