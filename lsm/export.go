package lsm

import (
	"cmp"
	"errors"
	"iter"
	"slices"

	"example.com/kvstore/lsm/internal/table"
	"example.com/kvstore/vclock"
)

// Blocks are compressed blocks of one tree's tables, on their way to another. They cost a fraction
// of their records to send and to store.
type Blocks struct {
	// Only the records with tokens from Lo to Hi count. The blocks at either end may have others.
	Lo, Hi uint64
	// Floor is at or above every dot.
	Floor vclock.Dot
	// Encoded is specified in FORMAT.md.
	Encoded []byte
}

// maxLayers bounds the runs of which blocks are sent. Each becomes a run at the other tree.
const maxLayers = 4

// Export is a Scan that gives much of the tree as Blocks, for an [Intake]. It appends about limit bytes
// of blocks to want.Encoded, of tables without a dot above want.Floor, and lowers want.Hi to where they
// end, or their slice does. Then it calls use, with these and with a scan of all other sources.
//
// Only both together are the content of the tree: the blocks may have a value whose delete is in the
// scan, or in another block.
func (t *Tree) Export(want Blocks, limit int, use func(got Blocks, rest iter.Seq2[Record, error]) error) error {
	v := t.acquireVersion(0)
	if v == nil {
		return ErrClosed
	}
	defer t.releaseVersion(v, 0)
	got, sent, err := t.appendBlocks(v, want, limit)
	if err != nil {
		return err
	}
	return use(got, func(yield func(Record, error) bool) {
		t.scanVersion(v, got.Lo, got.Hi, false, func(f *tableFile) bool { return slices.Contains(sent, f) }, yield)
	})
}

// appendBlocks appends an excerpt of one table of each large run, and gives these tables. The first
// decides where the range ends.
func (t *Tree) appendBlocks(v *version, b Blocks, limit int) (_ Blocks, sent []*tableFile, err error) {
	if _, damaged := v.firstDamagedRange(b.Lo, b.Hi); damaged || b.Lo > b.Hi {
		return b, nil, nil
	}
	slice := t.sliceIndex(b.Lo)
	b.Hi = min(b.Hi, t.sliceSpan(slice).Hi) // also if this slice gives no blocks: the next one may
	runs := slices.SortedStableFunc(slices.Values(v.slices[slice]), func(x, y *run) int { return cmp.Compare(y.bytes, x.bytes) })
	var all uint64 // what the range is a part of
	for _, r := range runs {
		all += r.bytes
	}
	for _, m := range v.mems {
		all += uint64(m.size()) / uint64(len(v.slices))
	}
	for _, r := range runs {
		hi := b.Hi
		files := r.tablesBetween(b.Lo, hi)
		if len(files) == 0 || len(sent) == maxLayers {
			continue
		}
		f := files[0]
		share := int(float64(limit) * float64(r.bytes) / float64(all))
		switch {
		case len(sent) > 0:
			share += share / 2 // else every second time it would be too small for the range
		case len(files) > 1:
			hi = files[1].MinToken - 1
		}
		if b.Floor.Less(f.MaxDot) || v.isAnyDropped(f, b.Lo, hi) {
			continue
		}
		encoded, end, err := f.appendExcerpt(b.Encoded, b.Lo, hi, share)
		if err != nil {
			return b, nil, err
		}
		if len(encoded) > len(b.Encoded) && (len(sent) == 0 || end == hi) {
			b.Encoded = encoded
			b.Hi = end
			sent = append(sent, f)
		}
	}
	return b, sent, nil
}

func (f *tableFile) appendExcerpt(dst []byte, lo, hi uint64, limit int) (_ []byte, end uint64, err error) {
	o, err := f.open()
	if err != nil {
		return dst, hi, err
	}
	dst, end, err = o.AppendExcerpt(dst, lo, hi, limit)
	return dst, end, errors.Join(f.noteReadError(err), o.release())
}

// Records gives those of the blocks that count. They ascend within each excerpt, and a key may be in several. A
// record's slices are valid until the next step.
func (b Blocks) Records() iter.Seq2[Record, error] {
	return func(yield func(Record, error) bool) {
		var memory table.Block
		for encoded := b.Encoded; len(encoded) > 0; {
			e, rest, err := table.CutExcerpt(encoded)
			if err != nil {
				yield(Record{}, errors.Join(ErrInvalid, err))
				return
			}
			for block, err := range e.Blocks(&memory) {
				if err != nil {
					yield(Record{}, errors.Join(ErrInvalid, err))
					return
				}
				for _, r := range block.Records {
					if b.Lo <= r.Token && r.Token <= b.Hi && !yield(r, nil) {
						return
					}
				}
			}
			encoded = rest
		}
	}
}
