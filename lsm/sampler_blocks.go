package lsm

import (
	"bytes"
	"cmp"
	"errors"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/memtable"
	"example.com/kvstore/lsm/internal/table"
)

// This file lists and reads single blocks for Tree.Sample. A key may have records in several blocks. To avoid
// counting the key twice, only its newest record can be sampled.

// In a large tree, a sample skips some of the small records in each block. For the same work, a few records from
// many blocks give a better estimate than all records from a few blocks.
const (
	// A sample of a large tree visits about one record for every bytesPerVisit bytes of a block.
	bytesPerVisit = 512
	// A sample visits at least one in maxRecordWeight of a block's records on average, however small they are.
	maxRecordWeight = 16
)

// A tableOrMemtable is either a table, or a memtable that is divided into blocks like a table.
type tableOrMemtable struct {
	table *tableFile

	view   *memtable.View
	blocks []table.BlockInfo
	starts []int // index of each memtable block's first record, followed by view.Len()
}

func newMemtableSource(view *memtable.View) tableOrMemtable {
	b := tableOrMemtable{view: view}
	for i := range view.Len() {
		r := view.At(i)
		size := uint64(len(r.Key) + len(r.Value))
		if i == 0 || b.blocks[len(b.blocks)-1].Bytes+size > fullBlockBytes {
			b.blocks = append(b.blocks, table.BlockInfo{Number: len(b.blocks), Span: base.Span{Lo: r.Token}})
			b.starts = append(b.starts, i)
		}
		last := &b.blocks[len(b.blocks)-1]
		last.Hi = r.Token
		last.Bytes += size
	}
	b.starts = append(b.starts, view.Len())
	return b
}

// estimatedBlocks returns roughly how many blocks the source has, without I/O.
func (b *tableOrMemtable) estimatedBlocks() int {
	if b.table == nil {
		return len(b.blocks)
	}
	return int(min(b.table.Count, b.table.RawBytes/fullBlockBytes+1))
}

// appendBlocks appends one section of the source's block list to dst. For example, part = 0 and parts = 4 select
// the first quarter.
func (b *tableOrMemtable) appendBlocks(dst []table.BlockInfo, part, parts int, scratch *table.Scratch) ([]table.BlockInfo, error) {
	if b.table == nil {
		n := len(b.blocks)
		return append(dst, b.blocks[n*part/parts:n*(part+1)/parts]...), nil
	}
	err := b.table.withReader(func(r table.Reader) (err error) {
		n := r.BlockCount()
		dst, err = r.AppendBlockInfos(dst, n*part/parts, n*(part+1)/parts, scratch)
		return err
	})
	return dst, err
}

// visitBlock calls visit for each record of a block.
func (b *tableOrMemtable) visitBlock(number int, scratch *table.Scratch, visit func(*Record)) error {
	if b.table != nil {
		return b.table.withReader(func(r table.Reader) error { return r.VisitBlock(number, scratch, visit) })
	}
	var r Record
	for i := b.starts[number]; i < b.starts[number+1]; i++ {
		r = b.view.At(i)
		visit(&r)
	}
	return nil
}

// withReader opens the table, calls read, and releases the table. An error from the callback is handled as a failed
// read of this table, which may lead to its quarantine.
func (f *tableFile) withReader(read func(table.Reader) error) error {
	in, err := f.open()
	if err != nil {
		return err
	}
	return errors.Join(f.noteReadError(read(in.Reader)), in.release())
}

// readBlock passes a sample of a block's records to s.Visit, skipping keys that have a newer record elsewhere. It
// returns the total size of all keys and values in the block.
func (s *sampler) readBlock(id blockID) (blockBytes int, err error) {
	source := &s.sources[id.source]
	readErr := source.visitBlock(int(id.number), &s.blockScratch, func(r *Record) {
		size := len(r.Key) + len(r.Value)
		blockBytes += size
		weight := 1
		if s.skipsRecords {
			weight = min(bytesPerVisit/(size+1)+1, maxRecordWeight)
		}
		if err != nil || base.MixToken(r.Token)%uint64(weight) != 0 || !s.spans.Contains(r.Token) {
			return
		}
		if source.table != nil && s.version.isDropped(source.table, r.Token) {
			return
		}
		s.workDone++
		var isNewest bool
		isNewest, err = s.mergeOlderRecordsIfNewest(r, source)
		if isNewest {
			s.Visit(r, int64(weight))
		}
	})
	s.workDone += seekWork + blockBytes/bytesPerWork
	return blockBytes, cmp.Or(readErr, err)
}

// mergeOlderRecordsIfNewest reports whether r, which comes from source, is the newest record of its key. If so, it merges the
// key's other records into r. Of several equally new records, only the one that a lookup would find first counts as
// the newest.
func (s *sampler) mergeOlderRecordsIfNewest(r *Record, source *tableOrMemtable) (bool, error) {
	own := *r
	passedSource := false
	isPreferred := func(other Record) bool { return own.Max.Less(other.Max) || (own.Max == other.Max && !passedSource) }
	merge := func(other Record) {
		if r.Kind == Causal {
			// Detach other from the lookup buffer, which the next lookup overwrites. The merged record may keep
			// pointers to other's key and value.
			other.Key = own.Key
			other.Value = bytes.Clone(other.Value)
			*r = s.tree.mergeRecords(*r, other)
		}
	}
	for i := range s.version.mems {
		view := s.sources[i].view
		if view == source.view {
			passedSource = true
		} else if other, found := view.Find(own.Token, own.Key); found {
			if isPreferred(other) {
				return false, nil
			}
			merge(other)
		}
	}
	for _, u := range s.version.slices[s.tree.sliceIndex(own.Token)] {
		f := u.findTable(own.Token)
		switch {
		case f == nil:
		case f == source.table:
			passedSource = true
		case own.Kind != Causal && f.MaxDot.Less(own.Max):
		case f.mayContain(0, own.Token) && !s.version.isDropped(f, own.Token):
			other, found, err := s.findInTable(f, own.Token, own.Key)
			if err != nil || (found && isPreferred(other)) {
				return false, err
			}
			if found {
				merge(other)
			}
		}
	}
	return true, nil
}

// findInTable returns a key's record in f. The record is valid until the next call. The lookup does not count
// against the sample's work budget. Otherwise, in a tree with many overwritten keys, such lookups would use up the
// budget before enough records were sampled.
func (s *sampler) findInTable(f *tableFile, token uint64, key []byte) (r Record, found bool, err error) {
	err = f.withReader(func(in table.Reader) (err error) {
		r, found, err = in.Get(token, key, &s.lookupScratch)
		return err
	})
	return r, found, err
}
