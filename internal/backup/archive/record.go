package archive

import (
	"cmp"
	"encoding/binary"
	"slices"

	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// recordPrefixBytes is the size of the first three fields of an encoded record. The encoding is
//
//	kind 1 | actor 8 | stamp 8, big-endian | lag | deadline | key length | value length | key | value
//
// The four fields after the stamp are unsigned varints. lag is the number of milliseconds from the record's
// timestamp until the node logged it.
const recordPrefixBytes = 17

// TimestampToMillis converts a hybrid logical clock timestamp to Unix milliseconds.
func TimestampToMillis(stamp uint64) int64 { return vclock.StampTime(stamp).UnixMilli() }

func appendRecord(b []byte, r *lsm.Record, logged int64) []byte {
	b = binary.LittleEndian.AppendUint64(append(b, byte(r.Kind)), r.Max.Actor)
	// Big-endian order puts the bytes that records have in common first, which compresses better.
	b = binary.BigEndian.AppendUint64(b, r.Max.Stamp)
	b = binary.AppendUvarint(b, uint64(max(logged-TimestampToMillis(r.Max.Stamp), 0)))
	b = binary.AppendUvarint(b, uint64(r.Deadline))
	b = binary.AppendUvarint(binary.AppendUvarint(b, uint64(len(r.Key))), uint64(len(r.Value)))
	return append(append(b, r.Key...), r.Value...)
}

func encodedRecordTimestamp(encoded []byte) uint64 { return binary.BigEndian.Uint64(encoded[9:]) }

// A record is a decoded archive record. Its key and value point into the encoded bytes.
type record struct {
	replica.KeyRecord
	token   uint64
	lag     int64
	encoded []byte
}

// decode parses the record at the start of b, and reports whether it is valid.
func (r *record) decode(b []byte) (isValid bool) {
	if len(b) < recordPrefixBytes || b[0] < byte(lsm.Value) || b[0] > byte(lsm.Causal) {
		return false
	}
	var fields [4]uint64
	rest := b[recordPrefixBytes:]
	for i := range fields {
		if len(rest) > 0 && rest[0] < 0x80 {
			fields[i] = uint64(rest[0])
			rest = rest[1:]
			continue
		}
		field, n := binary.Uvarint(rest)
		if n <= 0 {
			return false
		}
		fields[i] = field
		rest = rest[n:]
	}
	keyEnd := fields[2]
	end := fields[2] + fields[3]
	if keyEnd > lsm.MaxKeyBytes || end < keyEnd || end > uint64(len(rest)) {
		return false
	}
	r.Dot = vclock.Dot{Stamp: encodedRecordTimestamp(b), Actor: binary.LittleEndian.Uint64(b[1:])}
	r.Causal = b[0] == byte(lsm.Causal)
	r.Tombstone = b[0] == byte(lsm.Tombstone)
	r.lag = int64(fields[0])
	r.Deadline = int64(fields[1])
	r.Key = rest[:keyEnd]
	r.Value = rest[keyEnd:end]
	r.token = lsm.Token(r.Key)
	r.encoded = b[:len(b)-len(rest)+int(end)]
	return true
}

// A RecordBuffer collects records in any order and sorts them by token. It allocates memory in chunks, so that it grows
// without copying.
type RecordBuffer struct {
	// chunks holds the encoded records. Its spare capacity holds chunks from before the last Reset, for reuse.
	chunks [][]byte
	slots  []recordLocation
	bytes  int
}

type recordLocation struct {
	token         uint64
	size          uint32
	chunk, offset uint16
}

const (
	chunkBytes = 64 << 10
	slotBytes  = 16
)

// Add copies a record that was logged at the given time.
func (b *RecordBuffer) Add(r *lsm.Record, loggedAtMillis int64) {
	maxSize := recordPrefixBytes + 4*binary.MaxVarintLen64 + len(r.Key) + len(r.Value)
	n := len(b.chunks)
	if n == 0 || len(b.chunks[n-1])+maxSize > chunkBytes {
		b.chunks = slices.Grow(b.chunks, 1)[:n+1]
		b.chunks[n] = slices.Grow(b.chunks[n][:0], max(maxSize, chunkBytes))
		b.bytes += cap(b.chunks[n])
		n++
	}
	offset := len(b.chunks[n-1])
	b.chunks[n-1] = appendRecord(b.chunks[n-1], r, loggedAtMillis)
	b.slots = append(b.slots, recordLocation{r.Token, uint32(len(b.chunks[n-1]) - offset), uint16(n - 1), uint16(offset)})
	b.bytes += slotBytes
}

// MemoryBytes returns the amount of memory in use.
func (b *RecordBuffer) MemoryBytes() int { return b.bytes }

// Reset empties the buffer. It keeps the chunks for reuse, except for oversized ones.
func (b *RecordBuffer) Reset() {
	for i, chunk := range b.chunks {
		if cap(chunk) > chunkBytes {
			b.chunks[i] = nil
		}
	}
	b.chunks = b.chunks[:0]
	b.slots = b.slots[:0]
	b.bytes = 0
}

// yieldInTokenOrder yields the tokens and the encoded records, in the order of the tokens.
func (b *RecordBuffer) yieldInTokenOrder(yield func(uint64, []byte) bool) {
	radixSortByToken(b.slots, 56)
	for _, s := range b.slots {
		if !yield(s.token, b.chunks[s.chunk][s.offset:][:s.size]) {
			return
		}
	}
}

// radixSortByToken sorts slots by token with an in-place radix sort, starting with the byte at shift. Speed matters,
// because every archived write is sorted here. Tokens are uniform hashes, so two passes are usually enough.
func radixSortByToken(slots []recordLocation, shift int) {
	if len(slots) < 48 || shift < 0 {
		slices.SortFunc(slots, func(a, b recordLocation) int { return cmp.Compare(a.token, b.token) })
		return
	}
	var next, end [256]int
	for _, s := range slots {
		end[byte(s.token>>shift)]++
	}
	for digit := 1; digit < 256; digit++ {
		next[digit] = end[digit-1]
		end[digit] += next[digit]
	}
	start := 0
	for digit := range 256 {
		for i := next[digit]; i < end[digit]; i = next[digit] {
			home := &next[byte(slots[i].token>>shift)]
			slots[i], slots[*home] = slots[*home], slots[i]
			*home++
		}
		if end[digit]-start > 1 {
			radixSortByToken(slots[start:end[digit]], shift-8)
		}
		start = end[digit]
	}
}
