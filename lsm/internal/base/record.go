// Package base defines what all parts of the storage engine share: records and their ordering and encoding, file
// headers, checksums, file names, and the errors for corrupt and incompatible files.
package base

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"math"
	"math/bits"

	"github.com/cespare/xxhash/v2"

	"example.com/kvstore/vclock"
)

// Kind is the type of a record.
type Kind uint8

const (
	// Value is a last-writer-wins value. It has a single dot (write ID).
	Value Kind = 1
	// Tombstone is a last-writer-wins delete.
	Tombstone Kind = 2
	// Causal is an encoded vclock.Set: siblings under a version vector.
	Causal Kind = 3
)

// Writers must enforce these limits on a record. Decoders treat anything larger as corruption.
const (
	MaxKeyBytes   = 1<<16 - 1
	MaxValueBytes = 64 << 20
)

// A Record is one version of one key. Min and Max are equal for plain records. For causal records they are the
// lowest and highest dots in the sibling set.
type Record struct {
	Token    uint64
	Key      []byte
	Min, Max vclock.Dot
	Kind     Kind
	// Exact asks Apply and Submit to set the Newer field only if the key really has a newer version. Finding that
	// out may take a table read. Lost or unreadable tables are assumed to contain the key. The flag is not stored.
	Exact bool
	// Estimated is an output of Apply and Submit. It is set if the record asked for an exact Newer, but a lost or
	// unreadable table allowed only an upper bound. The record may then be the key's newest. The flag is not stored.
	Estimated bool
	// Owed marks a record that tombstone GC is waiting for: Options.Horizon cannot advance until the record is
	// written. A nearly full volume still accepts a limited amount of such records, so that GC can free space. The
	// flag is not stored.
	Owed bool
	// Deadline is when the value expires, in Unix milliseconds; 0 is never.
	Deadline int64
	Value    []byte
	// Newer is an output of Apply and Submit. It is the dot (write ID) of a stored write that may supersede this
	// record, or zero. It is not stored.
	Newer vclock.Dot
}

// Compare orders records by token, then key.
func (r *Record) Compare(token uint64, key []byte) int {
	if r.Token != token {
		return cmp.Compare(r.Token, token)
	}
	return bytes.Compare(r.Key, key)
}

// SameContent reports whether a and b have the same kind, deadline and value.
func SameContent(a, b *Record) bool {
	return a.Kind == b.Kind && a.Deadline == b.Deadline && bytes.Equal(a.Value, b.Value)
}

// Tokens from FirstSystemToken to SystemToken are for the node's own state. No key hashes
// to one of them.
const (
	FirstSystemToken = SystemToken - 1<<32 + 1
	SystemToken      = math.MaxUint64
)

// Token returns the hash by which keys are ordered: the key's xxHash64 with seed 0, clamped to below
// FirstSystemToken.
func Token(key []byte) uint64 {
	return min(xxhash.Sum64(key), FirstSystemToken-1)
}

// MixToken scrambles a token, so that tokens from a few narrow ranges spread evenly (the
// finalizer of MurmurHash3 with the constants of Stafford's variant 13, as in
// SplitMix64). It is part of the format of filters.
func MixToken(token uint64) uint64 {
	token ^= token >> 30
	token *= 0xbf58476d1ce4e5b9
	token ^= token >> 27
	token *= 0x94d049bb133111eb
	return token ^ token>>31
}

// Flags of an encoded record, in the log and in tables. The low two bits hold
// the kind.
const (
	FlagKind     = 0x03
	FlagDeadline = 0x04 // A deadline is stored. Otherwise it is 0.
	FlagRange    = 0x08 // Record.Min is stored. Otherwise it equals Max.
)

var errRecord = errors.New("lsm: malformed record")

// Flags returns the flags byte for r, which encodes its kind and the optional fields that are present.
func (r *Record) Flags() uint8 {
	f := uint8(r.Kind) & FlagKind
	if r.Deadline != 0 {
		f |= FlagDeadline
	}
	if r.Min != r.Max {
		f |= FlagRange
	}
	return f
}

// EncodedLen returns the number of bytes that AppendRecord appends.
func EncodedLen(r *Record) int {
	return 1 + 8 + 16 + uvarintLen(uint64(len(r.Key))) + uvarintLen(uint64(len(r.Value))) + VariableLen(r)
}

// VariableLen returns the size of the key, the value, and the optional fields that r.Flags selects.
func VariableLen(r *Record) int {
	n := len(r.Key) + len(r.Value)
	if r.Deadline != 0 {
		n += 8
	}
	if r.Min != r.Max {
		n += 16
	}
	return n
}

func uvarintLen(v uint64) int { return (bits.Len64(v|1) + 6) / 7 }

// AppendRecord appends the self-contained encoding of r, which is used in the WAL and for streaming between nodes:
//
//	flags u8 | token u64 | max dot 16 | [min dot 16] | [deadline i64] | key length uvarint | value length uvarint | key | value
//
// Fixed-size numbers are little-endian, and a dot is stamp u64, actor u64. Newer is not stored. The record must be
// within MaxKeyBytes and MaxValueBytes.
func AppendRecord(dst []byte, r *Record) []byte {
	flags := r.Flags()
	dst = append(dst, flags)
	dst = binary.LittleEndian.AppendUint64(dst, r.Token)
	dst = AppendDot(dst, r.Max)
	if flags&FlagRange != 0 {
		dst = AppendDot(dst, r.Min)
	}
	if flags&FlagDeadline != 0 {
		dst = binary.LittleEndian.AppendUint64(dst, uint64(r.Deadline))
	}
	dst = binary.AppendUvarint(dst, uint64(len(r.Key)))
	dst = binary.AppendUvarint(dst, uint64(len(r.Value)))
	dst = append(dst, r.Key...)
	return append(dst, r.Value...)
}

// DecodeRecord decodes the record at the start of b and returns its encoded length. Key and Value alias b. It never
// panics or allocates. Its error does not match ErrCorrupt; the caller should build a CorruptError with the file
// and offset.
func DecodeRecord(b []byte) (r Record, n int, err error) {
	in := b
	if len(b) < 25 {
		return Record{}, 0, errRecord
	}
	flags := b[0]
	r.Kind = Kind(flags & FlagKind)
	if r.Kind == 0 || flags&^(FlagKind|FlagDeadline|FlagRange) != 0 {
		return Record{}, 0, errRecord
	}
	r.Token = binary.LittleEndian.Uint64(b[1:])
	r.Max = DecodeDot(b[9:])
	r.Min = r.Max
	b = b[25:]
	if flags&FlagRange != 0 {
		if len(b) < 16 {
			return Record{}, 0, errRecord
		}
		r.Min = DecodeDot(b)
		b = b[16:]
	}
	if flags&FlagDeadline != 0 {
		if len(b) < 8 {
			return Record{}, 0, errRecord
		}
		r.Deadline = int64(binary.LittleEndian.Uint64(b))
		b = b[8:]
	}
	klen, k := binary.Uvarint(b)
	if k <= 0 || klen > MaxKeyBytes {
		return Record{}, 0, errRecord
	}
	b = b[k:]
	vlen, k := binary.Uvarint(b)
	if k <= 0 || vlen > MaxValueBytes || klen+vlen > uint64(len(b)-k) {
		return Record{}, 0, errRecord
	}
	b = b[k:]
	r.Key = b[:klen:klen]
	r.Value = b[klen : klen+vlen : klen+vlen]
	return r, len(in) - len(b) + int(klen+vlen), nil
}

// AppendDot appends the 16 bytes of a dot: stamp, actor, little-endian.
func AppendDot(dst []byte, d vclock.Dot) []byte {
	dst = binary.LittleEndian.AppendUint64(dst, d.Stamp)
	return binary.LittleEndian.AppendUint64(dst, d.Actor)
}

// DecodeDot decodes the dot in the first 16 bytes of b.
func DecodeDot(b []byte) vclock.Dot {
	return vclock.Dot{Stamp: binary.LittleEndian.Uint64(b), Actor: binary.LittleEndian.Uint64(b[8:])}
}
