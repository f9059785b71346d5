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
	Slice uint32 // index of the keyspace slice, below Params.Slices
	Level uint8  // 0 holds flushed tables
	Run   uint64 // ID of the sorted run within the slice and level; a run's tables do not overlap
	Cold  bool   // set if the file is in the cold storage directory
}

// A FileSpan is a token range within one file.
type FileSpan struct {
	File uint64 // file number of a table or WAL segment
	base.Span
}

// DamagedSpan records a token range that was lost when a corrupt file was quarantined.
type DamagedSpan struct {
	FileSpan
	MaxDot vclock.Dot // upper bound on the dots of the lost records
}

// Params are fixed when a directory is created.
type Params struct {
	Directory [16]byte // random ID that distinguishes this directory from others
	Slices    uint32   // number of keyspace slices, 1 to MaxSlices
}

// MaxSlices is the maximum value of Params.Slices.
const MaxSlices = 1 << 16

// State is the result of applying all edits in a manifest. It is shared and must not be modified.
type State struct {
	Params
	// RaisedVersion is the format version to which the directory has been upgraded, or 0 if it never was.
	RaisedVersion uint16
	// NextFile is greater than the file number of every table.
	NextFile uint64
	// LogFrom is the first WAL segment whose records may be missing from the tables, or 0 if there is no segment
	// yet.
	LogFrom uint64
	// LogEnd is where the WAL ended at the last Close. Recovery ignores it if its segment is older than LogFrom.
	LogEnd base.LogEnd
	// EndedBeforeFrom is set if the last Close found that nothing had been committed to the WAL's first segment
	// (LogFrom) or a later one. If recovery finds that segment empty, this is evidence that no data was lost. The
	// flag is not stored, but computed while the edits are applied.
	EndedBeforeFrom bool
	// Tables are ordered by slice, level, run (newest first) and first token.
	Tables []Table
	// Damaged lists the lost token ranges that have not been recovered, ordered by file and token.
	Damaged []DamagedSpan
	// Dropped maps a live table's file number to the token ranges deleted from it. The entry is removed with the
	// table.
	Dropped map[uint64]base.Spans
}

// An Edit is an atomic change to a State.
type Edit struct {
	Add         []Table
	Remove      []uint64      // file numbers
	ClearDamage []FileSpan    // ranges to remove from State.Damaged, if present
	Damage      []DamagedSpan // ranges to add to State.Damaged, applied after ClearDamage
	Drop        []FileSpan    // ranges to delete from tables that are live after the edit
	NextFile    uint64        // new State.NextFile; ignored if 0 or below the current value
	LogFrom     uint64        // new first segment of the WAL; ignored if 0 or below the current value
	LogEnd      base.LogEnd   // end of the WAL at Close; ignored if its segment is 0 or below that of State.LogEnd
}

// IsColdByTableID returns a new map from each live table's file number to whether it is in cold storage.
func (s *State) IsColdByTableID() map[uint64]bool {
	cold := make(map[uint64]bool, len(s.Tables))
	for i := range s.Tables {
		cold[s.Tables[i].ID] = s.Tables[i].Cold
	}
	return cold
}

// A stateBuilder computes a State by applying edits. It keeps the tables in a map until snapshot is called.
type stateBuilder struct {
	State
	live    map[uint64]Table
	lost    map[uint64]fileLoss // lost token ranges by file number; the source of State.Damaged
	dropped map[uint64]base.Spans
}

// A fileLoss describes the data lost from one file.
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

// validateEdit returns an error if e cannot be applied to the current state.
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
	parts := slices.Concat(e.ClearDamage, e.Drop)
	for _, x := range e.Damage {
		parts = append(parts, x.FileSpan)
	}
	for _, p := range parts {
		if p.Lo > p.Hi {
			return fmt.Errorf("manifest: edit has a range from %016x to %016x", p.Lo, p.Hi)
		}
	}
	return nil
}

// apply applies a validated edit. It handles removals first, then additions, then the recovered, lost and dropped
// ranges.
func (d *stateBuilder) apply(e Edit) {
	d.NextFile = max(d.NextFile, e.NextFile)
	if e.LogEnd.Segment >= d.LogEnd.Segment && e.LogEnd.Segment != 0 {
		d.LogEnd = e.LogEnd
		d.EndedBeforeFrom = e.LogEnd.Segment < d.LogFrom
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
	for id, spans := range spansByFile(e.ClearDamage) {
		l := d.lost[id]
		l.spans = l.spans.Without(spans...)
		if len(l.spans) == 0 {
			delete(d.lost, id)
		} else {
			d.lost[id] = l
		}
	}
	var lost []FileSpan
	for _, x := range e.Damage {
		lost = append(lost, x.FileSpan)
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

// spansByFile groups token ranges by file, so that an edit rebuilds each file's set only once.
func spansByFile(parts []FileSpan) map[uint64][]base.Span {
	spans := map[uint64][]base.Span{}
	for _, p := range parts {
		spans[p.File] = append(spans[p.File], p.Span)
	}
	return spans
}

// snapshot returns the current State, which shares no mutable memory with the builder.
func (d *stateBuilder) snapshot() *State {
	s := d.State
	s.Tables = slices.SortedFunc(maps.Values(d.live), compareTables)
	for _, id := range slices.Sorted(maps.Keys(d.lost)) {
		for _, span := range d.lost[id].spans {
			s.Damaged = append(s.Damaged, DamagedSpan{FileSpan{id, span}, d.lost[id].maxDot})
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
