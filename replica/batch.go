package replica

import (
	"encoding/binary"
	"slices"
	"time"
)

// These constants limit the size of one batch. A batch exceeds BatchBytes only if it consists of a single larger
// record.
const (
	BatchBytes   = 256 << 10
	BatchRecords = 4096
)

// A KeyRecord is a record with its key.
type KeyRecord struct {
	Key []byte
	Record
}

// keyRecordHeaderSize is the encoded size of the key length, the value length and the record header.
const keyRecordHeaderSize = 2 + 4 + recordHeaderSize

// Size returns the encoded size of the record in a batch.
func (r *KeyRecord) Size() int { return keyRecordHeaderSize + len(r.Key) + len(r.Value) }

// totalEncodedSize returns the combined encoded size of the records.
func totalEncodedSize(records []KeyRecord) (size int) {
	for i := range records {
		size += records[i].Size()
	}
	return size
}

// A Batch carries records for one owner to merge with its own. The records are replayed hints, or were found
// missing by anti-entropy. The encoding is, with sizes in bytes:
//
//	to 8 | epoch 8 | stamp 8 | session 8 | flags 1 | count 2 | record*
//	record = key length 2 | value length 4 | flags 1 | stamp 8 | actor 8 | deadline 8 | key | value
type Batch struct {
	// To, Epoch and Stamp are the receiver's UID and the sender's epoch and clock, as in [Request].
	To, Epoch, Stamp uint64
	// Exchanged is set if the records come from anti-entropy, and clear if they are replayed hints.
	Exchanged bool
	// Sloppy is set for sloppy-quorum hints. Each such hint counted towards a write quorum in place of an owner
	// that was down.
	Sloppy bool
	// Session is the ID of the anti-entropy session in which the receiver requested the records.
	Session uint64
	Records []KeyRecord
}

const (
	batchHeaderSize = 8 + 8 + 8 + 8 + 1 + 2
	flagExchanged   = 1 << 0
	flagSloppyBatch = 1 << 1
)

// Append encodes the batch.
func (b *Batch) Append(dst []byte) []byte {
	dst = appendUint64s(dst, b.To, b.Epoch, b.Stamp, b.Session)
	flags := byte(0)
	if b.Exchanged {
		flags |= flagExchanged
	}
	if b.Sloppy {
		flags |= flagSloppyBatch
	}
	dst = append(dst, flags)
	dst = binary.LittleEndian.AppendUint16(dst, uint16(len(b.Records)))
	for i := range b.Records {
		dst = appendKeyRecord(dst, &b.Records[i])
	}
	return dst
}

func appendKeyRecord(dst []byte, r *KeyRecord) []byte {
	dst = binary.LittleEndian.AppendUint16(dst, uint16(len(r.Key)))
	dst = binary.LittleEndian.AppendUint32(dst, uint32(len(r.Value)))
	dst = appendRecordHeader(dst, r.Record)
	return append(append(dst, r.Key...), r.Value...)
}

// DecodeBatch decodes a batch. Keys and values alias b.
func DecodeBatch(b []byte) (Batch, error) {
	if len(b) < batchHeaderSize || b[32]&^(flagExchanged|flagSloppyBatch) != 0 {
		return Batch{}, ErrMalformed
	}
	d := Batch{
		To:        binary.LittleEndian.Uint64(b),
		Epoch:     binary.LittleEndian.Uint64(b[8:]),
		Stamp:     binary.LittleEndian.Uint64(b[16:]),
		Session:   binary.LittleEndian.Uint64(b[24:]),
		Exchanged: b[32]&flagExchanged != 0,
		Sloppy:    b[32]&flagSloppyBatch != 0,
	}
	n := int(binary.LittleEndian.Uint16(b[33:]))
	if n == 0 || n > BatchRecords {
		return Batch{}, ErrMalformed
	}
	var err error
	if d.Records, b, err = decodeKeyRecordsInto(nil, b[batchHeaderSize:], n); err == nil && len(b) != 0 {
		err = ErrMalformed
	}
	return d, err
}

// decodeKeyRecordsInto decodes n records and returns what follows them. It reuses the records slice if it is large
// enough.
func decodeKeyRecordsInto(records []KeyRecord, b []byte, n int) ([]KeyRecord, []byte, error) {
	if n < 0 || n > len(b)/(keyRecordHeaderSize+1) {
		// The input is too short for n records, or the 32-bit count has overflowed an int.
		return nil, nil, ErrMalformed
	}
	if records == nil {
		records = make([]KeyRecord, n)
	}
	records = slices.Grow(records[:0], n)[:n]
	for i := range records {
		if len(b) < keyRecordHeaderSize {
			return nil, nil, ErrMalformed
		}
		key := int(binary.LittleEndian.Uint16(b))
		value := int64(binary.LittleEndian.Uint32(b[2:]))
		if key == 0 || int64(len(b)-keyRecordHeaderSize-key) < value {
			return nil, nil, ErrMalformed
		}
		r := &records[i]
		valid := r.decodeStoredHeader(b[6:keyRecordHeaderSize])
		if !valid {
			return nil, nil, ErrMalformed
		}
		b = b[keyRecordHeaderSize:]
		end := key + int(value)
		r.Value = b[key:end:end]
		r.Key = b[:key:key]
		b = b[end:]
	}
	return records, b, nil
}

// A Credit is a flow-control grant: the sender may send Bytes more bytes once After has passed.
type Credit struct {
	Bytes uint32
	// After is how long the sender must wait before its next batch. It is transmitted with millisecond precision.
	After time.Duration
}

// A BatchReply answers a Batch. If its Status is not OK, none of the records were stored. The encoding is, with
// sizes in bytes:
//
//	status 1 | stamp 8 | epoch 8 | dot 8+8 | credit bytes 4 | credit after 4, milliseconds | status 1 for each record
type BatchReply struct {
	Reply
	Credit   Credit
	Statuses []Status
}

// Append encodes the reply.
func (p *BatchReply) Append(dst []byte) []byte {
	dst = p.AppendHead(dst)
	dst = binary.LittleEndian.AppendUint32(dst, p.Credit.Bytes)
	dst = binary.LittleEndian.AppendUint32(dst, uint32(p.Credit.After.Milliseconds()))
	for _, s := range p.Statuses {
		dst = append(dst, byte(s))
	}
	return dst
}

// DecodeBatchReply decodes the reply to a batch of recordCount records. If the whole batch was refused, b may hold
// just a Reply.
func DecodeBatchReply(b []byte, recordCount int) (BatchReply, error) {
	head, b, err := CutReply(b)
	p := BatchReply{Reply: head}
	if err != nil || head.Status != OK {
		return p, err
	}
	if len(b) != 8+recordCount {
		return BatchReply{}, ErrMalformed
	}
	p.Credit = Credit{binary.LittleEndian.Uint32(b), time.Duration(binary.LittleEndian.Uint32(b[4:])) * time.Millisecond}
	p.Statuses = make([]Status, recordCount)
	for i := range p.Statuses {
		p.Statuses[i] = Status(b[8+i])
	}
	return p, nil
}

// OpSharedBatch delivers hints that the receiver stores and also relays to other owners in its data centre (see
// [SharedBatch]). The BatchReply lists the receiver's status for each record, and then the statuses from those
// other owners.
const OpSharedBatch Op = 36

// A SharedBatch is a batch of hints that the receiver also relays to other owners in its data centre. Each entry of
// Shares selects the records for one of those owners. The encoding is, with sizes in bytes:
//
//	shares 2 | (to 8 | length 2 | bits)* | batch
type SharedBatch struct {
	Shares []BatchShare
	Batch
}

// A BatchShare selects the records of a batch that are forwarded to the owner with the UID To.
type BatchShare struct {
	To uint64
	// bits has bit i set if record i of the batch is forwarded.
	bits []byte
}

// Add selects the batch's record with the given index for forwarding.
func (s *BatchShare) Add(recordIndex int) {
	s.bits = append(s.bits, make([]byte, max(recordIndex/8+1-len(s.bits), 0))...)
	s.bits[recordIndex/8] |= 1 << (recordIndex % 8)
}

// Of returns a new batch that contains only the records of fullBatch that s selects.
func (s *BatchShare) Of(fullBatch *Batch) (subset Batch) {
	b := Batch{To: s.To, Epoch: fullBatch.Epoch, Stamp: fullBatch.Stamp}
	for i, r := range fullBatch.Records[:min(len(fullBatch.Records), 8*len(s.bits))] {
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

// DecodeSharedBatch decodes a SharedBatch. It fails if an owner is listed twice. The result aliases b.
func DecodeSharedBatch(b []byte) (batchToForward SharedBatch, err error) {
	const shareHead = 8 + 2
	if len(b) < 2 || binary.LittleEndian.Uint16(b) > BatchRecords {
		return SharedBatch{}, ErrMalformed
	}
	shares := binary.LittleEndian.Uint16(b)
	b = b[2:]
	for range shares {
		if len(b) < shareHead {
			return SharedBatch{}, ErrMalformed
		}
		to := binary.LittleEndian.Uint64(b)
		end := shareHead + int(binary.LittleEndian.Uint16(b[8:]))
		if len(b) < end || slices.ContainsFunc(batchToForward.Shares, func(s BatchShare) bool { return s.To == to }) {
			return SharedBatch{}, ErrMalformed
		}
		batchToForward.Shares = append(batchToForward.Shares, BatchShare{to, b[shareHead:end:end]})
		b = b[end:]
	}
	batchToForward.Batch, err = DecodeBatch(b)
	if batchToForward.Exchanged || batchToForward.Sloppy {
		return SharedBatch{}, ErrMalformed
	}
	return batchToForward, err
}
