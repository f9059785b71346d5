//go:build system || invariants

package defaults

import (
	"slices"
	"time"
)

// A preview is a causal write that a read has returned, although the write comes later in the order.
//
// A read that is not strong merges answers from different moments, so it can see the second of two causal writes
// without the first:
//
//  1. Owner A answers the read.
//  2. Owners A and B acknowledge the first write.
//  3. Owner C, which lacks the first write, stores the second and then answers the read.
//
// The model orders such a read before both writes, so it must still see all that was acknowledged or read before it
// began. The model tracks only one preview at a time.
type preview struct {
	write   *op           // nil if there is no preview
	readers marks         // the reads that returned the write
	due     time.Duration // calls that start after this time must follow the write
}

// previewCausalWrite lets a read that overlaps several causal writes see one of them ahead of the others.
func previewCausalWrite(h *history, o *op) []*op {
	writes := h.rivals(o, causalWrite)
	if (o.class == plainRead || o.class == scan) && len(writes) > 1 {
		o.mayPreview = writes
	}
	return []*op{o}
}

// startPreviews returns a state for each preview of a causal write that explains the result of the read.
func (s state) startPreviews(read *op) (next []state) {
	for _, write := range read.mayPreview {
		started := preview{write: write, readers: s.preview.readers | read.mark, due: read.end}
		if s.preview.write != nil {
			started.due = min(read.end, s.preview.due)
		}
		for _, seen := range s.previewedStates(read, write) {
			after := s.withCertainRemovals(write, seen).witnessedBy(read.mark)
			after.preview = started
			next = append(next, after)
		}
	}
	return next
}

// previewedStates returns the states that fit the read's result, among those that the write leads to if it comes next.
func (s state) previewedStates(read, write *op) []state {
	isOrdered := s.past&write.mark != 0
	lacksBasis := (s.past|origin)&write.basis == 0
	hasOtherPreview := s.preview.write != nil && s.preview.write != write
	if isOrdered || lacksBasis || hasOtherPreview {
		return nil
	}
	// The readers have seen the write, so their versions may cover its version and each other's.
	s.past &^= s.preview.readers | read.mark
	whole := *write
	whole.half = 0
	return slices.DeleteFunc(s.apply(&whole), func(after state) bool { return len(after.apply(read)) == 0 })
}

// withCertainRemovals records that the write's basis surely covers the siblings that are missing from seen. Otherwise
// the write could keep a sibling that a read has already seen it remove.
func (s state) withCertainRemovals(write *op, seen state) state {
	kept := seen.shown()
	s.siblings = slices.Clone(s.siblings)
	for i, old := range s.siblings {
		if !slices.Contains(kept, old.value) {
			s.siblings[i].seenBy.add(write.basis)
		}
	}
	return s
}

// applyOrPreview is like apply, but tries a preview for a read that does not fit. During a preview, it allows only reads
// and causal writes.
func (s state) applyOrPreview(o *op) []state {
	if write := s.preview.write; write != nil {
		if o.id == write.id {
			return s.applyPreviewedWrite(*o)
		}
		if o.class.writes() && o.class != causalWrite {
			return nil
		}
	}
	if next := s.apply(o); len(next) > 0 {
		return next
	}
	return s.startPreviews(o)
}

// applyPreviewedWrite applies one half of the previewed write, and records that the readers' versions cover its value.
func (s state) applyPreviewedWrite(write op) []state {
	readers := s.preview.readers
	write.coveredBy &^= readers
	if write.half == replacing {
		s.preview = preview{}
		return s.apply(&write)
	}
	next := s.apply(&write)
	for _, after := range next {
		for i, added := range after.siblings {
			if added.kind == plain && added.text == write.text {
				after.siblings[i].seenBy.add(readers)
			}
		}
	}
	return next
}

// isOverdue reports whether o began after a read had returned the previewed write.
func (p preview) isOverdue(o *op) bool { return p.write != nil && o.start > p.due }
