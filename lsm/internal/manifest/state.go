package manifest

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/table"
	"example.com/kvstore/vclock"
)

// MaxLevel is the highest level a table may be on.
const MaxLevel = 63

// A Table is a live table file and its place in the tree.
type Table struct {
	table.Meta
	Slice uint32 // token slice, below Params.Slices
	Level uint8  // 0 holds flushed tables
	Run   uint64 // tables of one slice, level and run do not overlap
	Cold  bool   // the file is in the second directory
}

// A Part is what a file holds of a range of tokens.
type Part struct {
	File uint64 // number of a table, or of a log segment
	base.Span
}

// Damage is a part that is lost: the file was set aside.
type Damage struct {
	Part
	MaxDot vclock.Dot // no record that was lost had a dot above it
}

// Params are fixed when a directory is created.
type Params struct {
	Directory [16]byte // random; tells copies of different directories apart
	Slices    uint32   // token slices, 1 to MaxSlices
}

// MaxSlices bounds Params.Slices.
const MaxSlices = 1 << 16

// State is what a manifest says. A State is never changed once published:
// treat it as read-only.
type State struct {
	Params
	Raised   uint16      // the format version that Raise has given the directory, or 0
	NextFile uint64      // above the number of every table
	LogFrom  uint64      // first commit log segment whose records may be missing from the tables; 0 before the first
	LogEnd   base.LogEnd // counts unless it is below LogFrom
	// EndedBeforeFrom says that LogEnd was recorded under the present LogFrom, and below it. It is
	// no field of the format, but follows from the order of the edits.
	EndedBeforeFrom bool
	// Tables are ordered by slice, level, run (newest first) and first token.
	Tables []Table
	// Damaged is what was lost and has not been healed, by file and token.
	Damaged []Damage
	// Dropped are the ranges of live tables, by file number, whose records are
	// no more. They go with the table.
	Dropped map[uint64]base.Spans
}

// An Edit changes a State, as a whole or not at all.
type Edit struct {
	Add      []Table
	Remove   []uint64    // file numbers
	Heal     []Part      // what is damage no longer, whether it was or not
	Damage   []Damage    // after Heal
	Drop     []Part      // of tables that are live after the edit
	NextFile uint64      // 0 or lower than before: unchanged
	LogFrom  uint64      // 0 or lower than before: unchanged
	LogEnd   base.LogEnd // segment 0 or lower than before: unchanged
}

// Places says of each table, by file number, whether it is cold. The map is made by
// the call.
func (s *State) Places() map[uint64]bool {
	cold := make(map[uint64]bool, len(s.Tables))
	for i := range s.Tables {
		cold[s.Tables[i].ID] = s.Tables[i].Cold
	}
	return cold
}

// stateBuilder is a State under construction: its tables are in live, not in Tables.
type stateBuilder struct {
	State
	live    map[uint64]Table
	lost    map[uint64]fileLoss // in Damaged once published
	dropped map[uint64]base.Spans
}

// A fileLoss is the damage of one file.
type fileLoss struct {
	spans  base.Spans
	maxDot vclock.Dot
}

func newStateBuilder(p Params) *stateBuilder {
	return &stateBuilder{
		State: State{Params: p, NextFile: 1},
		live:  make(map[uint64]Table), lost: make(map[uint64]fileLoss), dropped: make(map[uint64]base.Spans),
	}
}

// validateEdit says why e cannot be applied, if so.
func (d *stateBuilder) validateEdit(e Edit) error {
	removed := make(map[uint64]bool, len(e.Remove))
	for _, id := range e.Remove {
		if _, ok := d.live[id]; !ok || removed[id] {
			return fmt.Errorf("manifest: edit removes table %d, which is not live", id)
		}
		removed[id] = true
	}
	added := make(map[uint64]bool, len(e.Add))
	for _, t := range e.Add {
		if _, ok := d.live[t.ID]; (ok && !removed[t.ID]) || added[t.ID] {
			return fmt.Errorf("manifest: edit adds table %d, which is live", t.ID)
		}
		if t.ID == math.MaxUint64 || t.Slice >= d.Slices || t.Level > MaxLevel {
			return fmt.Errorf("manifest: edit adds table %d on slice %d and level %d: outside of %d slices and %d levels",
				t.ID, t.Slice, t.Level, d.Slices, MaxLevel+1)
		}
		added[t.ID] = true
	}
	for _, p := range e.Drop {
		if _, ok := d.live[p.File]; (!ok || removed[p.File]) && !added[p.File] {
			return fmt.Errorf("manifest: edit drops a range of table %d, which is not live", p.File)
		}
	}
	parts := slices.Concat(e.Heal, e.Drop)
	for _, x := range e.Damage {
		parts = append(parts, x.Part)
	}
	for _, p := range parts {
		if p.Lo > p.Hi {
			return fmt.Errorf("manifest: edit has a range from %016x to %016x", p.Lo, p.Hi)
		}
	}
	return nil
}

// apply applies an edit that passed check: removals, then additions, then what
// is about their parts.
func (d *stateBuilder) apply(e Edit) {
	d.NextFile = max(d.NextFile, e.NextFile)
	if e.LogEnd.Segment >= d.LogEnd.Segment && e.LogEnd.Segment != 0 {
		d.LogEnd, d.EndedBeforeFrom = e.LogEnd, e.LogEnd.Segment < d.LogFrom
	}
	if e.LogFrom > d.LogFrom {
		d.LogFrom = e.LogFrom
		d.EndedBeforeFrom = false
	}
	for _, id := range e.Remove {
		delete(d.live, id)
		delete(d.dropped, id)
	}
	for _, t := range e.Add {
		d.live[t.ID] = t
		d.NextFile = max(d.NextFile, t.ID+1)
	}
	for id, spans := range spansByFile(e.Heal) {
		l := d.lost[id]
		l.spans = l.spans.Without(spans...)
		if len(l.spans) == 0 {
			delete(d.lost, id)
		} else {
			d.lost[id] = l
		}
	}
	var lost []Part
	for _, x := range e.Damage {
		lost = append(lost, x.Part)
		if l := d.lost[x.File]; l.maxDot.Less(x.MaxDot) {
			d.lost[x.File] = fileLoss{l.spans, x.MaxDot}
		}
	}
	for id, spans := range spansByFile(lost) {
		l := d.lost[id]
		d.lost[id] = fileLoss{l.spans.With(spans...), l.maxDot}
	}
	for id, spans := range spansByFile(e.Drop) {
		d.dropped[id] = d.dropped[id].With(spans...)
	}
}

// spansByFile groups parts, so that an edit builds each file's set once.
func spansByFile(parts []Part) map[uint64][]base.Span {
	spans := map[uint64][]base.Span{}
	for _, p := range parts {
		spans[p.File] = append(spans[p.File], p.Span)
	}
	return spans
}

// snapshot gives the State, which shares nothing that changes with the draft.
func (d *stateBuilder) snapshot() *State {
	s := d.State
	s.Tables = slices.SortedFunc(maps.Values(d.live), compareTables)
	for _, id := range slices.Sorted(maps.Keys(d.lost)) {
		for _, span := range d.lost[id].spans {
			s.Damaged = append(s.Damaged, Damage{Part{id, span}, d.lost[id].maxDot})
		}
	}
	if len(d.dropped) > 0 {
		s.Dropped = maps.Clone(d.dropped)
	}
	return &s
}

func compareTables(a, b Table) int {
	return cmp.Or(
		cmp.Compare(a.Slice, b.Slice),
		cmp.Compare(a.Level, b.Level),
		cmp.Compare(b.Run, a.Run),
		cmp.Compare(a.MinToken, b.MinToken),
		cmp.Compare(a.ID, b.ID),
	)
}
