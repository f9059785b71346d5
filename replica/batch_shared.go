package replica

import (
	"encoding/binary"
	"slices"
)

// OpSharedBatch carries a SharedBatch. Its BatchReply has the statuses of the receiver, and then those of each share.
const OpSharedBatch Op = 36

// A SharedBatch is a batch of hints, of which the receiver passes shares on to other owners in its data centre.
//
//	shares 2 | (to 8 | length 2 | bits)* | batch
type SharedBatch struct {
	Shares []BatchShare
	Batch
}

// A BatchShare names the records of a batch that one more owner gets.
type BatchShare struct {
	To   uint64
	bits []byte // one for each record
}

// Add adds the record with this index.
func (s *BatchShare) Add(record int) {
	s.bits = append(s.bits, make([]byte, max(record/8+1-len(s.bits), 0))...)
	s.bits[record/8] |= 1 << (record % 8)
}

// Of gives the share as a batch of its own.
func (s *BatchShare) Of(whole *Batch) Batch {
	b := Batch{To: s.To, Epoch: whole.Epoch, Stamp: whole.Stamp}
	for i, r := range whole.Records[:min(len(whole.Records), 8*len(s.bits))] {
		if s.bits[i/8]>>(i%8)&1 == 1 {
			b.Records = append(b.Records, r)
		}
	}
	return b
}

// Append encodes the batch.
func (b *SharedBatch) Append(dst []byte) []byte {
	dst = binary.LittleEndian.AppendUint16(dst, uint16(len(b.Shares)))
	for _, s := range b.Shares {
		dst = binary.LittleEndian.AppendUint64(dst, s.To)
		dst = binary.LittleEndian.AppendUint16(dst, uint16(len(s.bits)))
		dst = append(dst, s.bits...)
	}
	return b.Batch.Append(dst)
}

// DecodeSharedBatch decodes a batch whose shares are for different owners. It aliases b.
func DecodeSharedBatch(b []byte) (d SharedBatch, err error) {
	const shareHead = 8 + 2
	if len(b) < 2 || binary.LittleEndian.Uint16(b) > BatchRecords {
		return SharedBatch{}, ErrMalformed
	}
	shares, b := binary.LittleEndian.Uint16(b), b[2:]
	for range shares {
		if len(b) < shareHead {
			return SharedBatch{}, ErrMalformed
		}
		to, end := binary.LittleEndian.Uint64(b), shareHead+int(binary.LittleEndian.Uint16(b[8:]))
		if len(b) < end || slices.ContainsFunc(d.Shares, func(s BatchShare) bool { return s.To == to }) {
			return SharedBatch{}, ErrMalformed
		}
		d.Shares, b = append(d.Shares, BatchShare{to, b[shareHead:end:end]}), b[end:]
	}
	d.Batch, err = DecodeBatch(b)
	if d.Exchanged || d.Counted {
		return SharedBatch{}, ErrMalformed
	}
	return d, err
}
