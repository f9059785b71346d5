package replica

import (
	"bytes"
	"encoding/binary"
	"slices"

	"example.com/kvstore/merkle"
	"example.com/kvstore/vclock"
)

// An anti-entropy exchange compares the partitions that two owners share, and sends each owner the records that it
// lacks. The initiator drives the exchange. In the diagram, "cut" is a cutoff timestamp, and "horizons" are the
// partitions' tombstone GC horizons.
//
//	initiator                             responder
//	ExchangeOpen: range, cut, horizons ─> builds its tree of the same range
//	          <─ ExchangeOpened: shape, root; or lower horizons, with which to open again
//	merkle requests, while they differ ─>
//	          <─ merkle replies
//	ExchangeVersions: what the initiator holds at the tokens that differ ─>
//	          <─ ExchangeMissing: records that the initiator lacks, keys that the responder lacks
//	Batch: the records wanted ─>
//
// Either side may shorten the range to what it can compare at once. The remainder needs another exchange.
//
// Both sides ignore records newer than the cutoff. They also ignore tombstones at or below the horizon, because one
// side may have purged them. If OpenExchange.Above is set, they ignore all records at or below the horizon. Each
// record is read again when it is sent.

// The first byte of an anti-entropy message is one of these kinds.
const (
	ExchangeOpen = 1
	// ExchangeAsk is followed by an 8-byte session ID and a Merkle tree request.
	ExchangeAsk      = 2
	ExchangeVersions = 3
	// ExchangeEnd is followed by the 8-byte ID of the session to close.
	ExchangeEnd = 4
	// ExchangeChecksums requests partition checksums without opening an anti-entropy session. See AskChecksums.
	ExchangeChecksums = 5
)

// MaxHorizonRuns is the maximum number of [HorizonRun] entries in one anti-entropy message.
const MaxHorizonRuns = 1 << 16

// A HorizonRun is one entry of a run-length encoded list: Count adjacent partitions have the tombstone GC horizon
// Horizon.
type HorizonRun struct {
	Count   uint32
	Horizon vclock.Dot
}

// An OpenExchange is the request that starts an anti-entropy exchange. The encoding is, with sizes in bytes:
//
//	kind 1 | to 8 | epoch 8 | stamp 8 | from 8 | flags 1 | lo 8 | hi 8 | cut 8 | count 8
//	| runs 4 | (count 4 | horizon 8+8)* | partitions, a bit each
type OpenExchange struct {
	// To, Epoch and Stamp are the receiver's UID and the sender's epoch and clock, as in [Request].
	To, Epoch, Stamp uint64
	// From is the UID of the initiator.
	From uint64
	// Above restricts the comparison to records that are newer than their partition's tombstone GC horizon.
	Above bool
	// Rest asks the responder to include the partitions in which it has lost data, and to send whatever is left of
	// them. Normally it skips those partitions.
	Rest bool
	// Patient marks background work that no caller waits for. Both sides give client requests priority over it.
	Patient bool
	merkle.Range
	// Cut is the cutoff timestamp. Newer records are not compared.
	Cut uint64
	// Count is the number of records that the initiator has.
	Count uint64
	// Horizons holds the initiator's tombstone GC horizon for every partition, starting at partition 0. Only the
	// entries for the compared partitions are meaningful.
	Horizons []HorizonRun
	// Partitions is a bitmap of the partitions to compare. If it is empty, all shared partitions are compared.
	Partitions []byte
}

const openExchangeHeaderSize = 1 + 8*4 + 1 + 8*4 + 4

// Append encodes the message.
func (o *OpenExchange) Append(dst []byte) []byte {
	dst = append(dst, ExchangeOpen)
	dst = appendUint64s(dst, o.To, o.Epoch, o.Stamp, o.From)
	flags := byte(0)
	if o.Above {
		flags |= 1
	}
	if o.Rest {
		flags |= 2
	}
	if o.Patient {
		flags |= 4
	}
	dst = append(dst, flags)
	dst = appendUint64s(dst, o.Lo, o.Hi, o.Cut, o.Count)
	return append(appendGCHorizons(dst, o.Horizons), o.Partitions...)
}

// DecodeOpenExchange decodes the output of OpenExchange.Append.
func DecodeOpenExchange(b []byte) (OpenExchange, error) {
	if len(b) < openExchangeHeaderSize || b[0] != ExchangeOpen || b[33] > 7 {
		return OpenExchange{}, ErrMalformed
	}
	u := func(at int) uint64 { return binary.LittleEndian.Uint64(b[at:]) }
	o := OpenExchange{To: u(1), Epoch: u(9), Stamp: u(17), From: u(25), Above: b[33]&1 == 1, Rest: b[33]&2 == 2, Patient: b[33]&4 == 4,
		Range: merkle.Range{Lo: u(34), Hi: u(42)}, Cut: u(50), Count: u(58)}
	var err error
	o.Horizons, o.Partitions, err = decodeGCHorizons(b[66:])
	if o.Lo > o.Hi {
		err = ErrMalformed
	}
	return o, err
}

func appendGCHorizons(dst []byte, horizons []HorizonRun) []byte {
	dst = binary.LittleEndian.AppendUint32(dst, uint32(len(horizons)))
	for _, f := range horizons {
		dst = binary.LittleEndian.AppendUint32(dst, f.Count)
		dst = binary.LittleEndian.AppendUint64(dst, f.Horizon.Stamp)
		dst = binary.LittleEndian.AppendUint64(dst, f.Horizon.Actor)
	}
	return dst
}

func decodeGCHorizons(b []byte) ([]HorizonRun, []byte, error) {
	if len(b) < 4 {
		return nil, nil, ErrMalformed
	}
	n := int(binary.LittleEndian.Uint32(b))
	if n < 0 || n > MaxHorizonRuns || n > (len(b)-4)/20 {
		return nil, nil, ErrMalformed
	}
	b = b[4:]
	var horizons []HorizonRun
	for range n {
		horizon := vclock.Dot{Stamp: binary.LittleEndian.Uint64(b[4:]), Actor: binary.LittleEndian.Uint64(b[12:])}
		horizons = append(horizons, HorizonRun{binary.LittleEndian.Uint32(b), horizon})
		b = b[20:]
	}
	return horizons, b, nil
}

// HorizonRuns run-length encodes a list that has one tombstone GC horizon per partition.
func HorizonRuns(gcHorizons []vclock.Dot) []HorizonRun {
	var runs []HorizonRun
	for _, f := range gcHorizons {
		if n := len(runs); n > 0 && runs[n-1].Horizon == f {
			runs[n-1].Count++
		} else {
			runs = append(runs, HorizonRun{1, f})
		}
	}
	return runs
}

// Horizons expands a run-length encoded list into one tombstone GC horizon per partition. Partitions beyond the last
// run get the zero Dot.
func Horizons(runs []HorizonRun, partitionCount int) (gcHorizons []vclock.Dot) {
	horizons := make([]vclock.Dot, 0, partitionCount)
	for _, r := range runs {
		for range min(int(r.Count), partitionCount-len(horizons)) {
			horizons = append(horizons, r.Horizon)
		}
	}
	return horizons[:partitionCount]
}

// LowerHorizons sets each entry of gcHorizons to the minimum of the local and the peer's tombstone GC horizon for
// that partition. Partitions that the peer does not list are set to zero.
func LowerHorizons(gcHorizons []vclock.Dot, peerGCHorizons []HorizonRun) {
	p := 0
	for _, r := range peerGCHorizons {
		for range min(int(r.Count), len(gcHorizons)-p) {
			if r.Horizon.Less(gcHorizons[p]) {
				gcHorizons[p] = r.Horizon
			}
			p++
		}
	}
	clear(gcHorizons[p:])
}

// An ExchangeOpened answers an OpenExchange. The encoding is, with sizes in bytes:
//
//	reply head | session 8 | root 16 | shape 17 | runs 4 | (count 4 | horizon 8+8)* | partitions, a bit each, or nothing
type ExchangeOpened struct {
	Reply
	// Session identifies the anti-entropy session. It is 0 if the responder declined because some of its tombstone
	// GC horizons are lower than the initiator's. The initiator must then retry with the lower horizons, which are
	// in Horizons.
	Session uint64
	Root    merkle.Digest
	// Shape describes the responder's Merkle tree, which may cover only the first part of the requested token
	// range.
	Shape merkle.Shape
	// Horizons holds the responder's tombstone GC horizon for every partition.
	Horizons []HorizonRun
	// Lost is a bitmap of the partitions that the responder excludes because it has lost data in them. It may be
	// empty.
	Lost []byte
}

// Append encodes the message.
func (o *ExchangeOpened) Append(dst []byte) []byte {
	dst = binary.LittleEndian.AppendUint64(o.AppendHead(dst), o.Session)
	dst = append(dst, o.Root[:]...)
	return append(appendGCHorizons(o.Shape.Append(dst), o.Horizons), o.Lost...)
}

// DecodeExchangeOpened decodes an ExchangeOpened. If the status is not OK, only Reply is set.
func DecodeExchangeOpened(b []byte) (ExchangeOpened, error) {
	var o ExchangeOpened
	var err error
	if o.Reply, b, err = CutReply(b); err != nil || o.Status != OK {
		return o, err
	}
	if len(b) < 8+merkle.DigestBytes {
		return o, ErrMalformed
	}
	o.Session = binary.LittleEndian.Uint64(b)
	o.Root = merkle.Digest(b[8:])
	if o.Shape, b, err = merkle.DecodeShape(b[8+merkle.DigestBytes:]); err == nil {
		o.Horizons, o.Lost, err = decodeGCHorizons(b)
	}
	return o, err
}

// CutReply decodes the reply header at the start of b and returns the remaining bytes.
func CutReply(b []byte) (Reply, []byte, error) {
	if len(b) < replyHeaderSize {
		return Reply{}, nil, ErrMalformed
	}
	p, err := DecodeReply(b[:replyHeaderSize])
	return p, b[replyHeaderSize:], err
}

// AppendAsk encodes the header of a request within an anti-entropy session: the message kind, such as ExchangeAsk,
// and the session ID.
func AppendAsk(dst []byte, requestKind byte, exchangeSessionID uint64) []byte {
	return binary.LittleEndian.AppendUint64(append(dst, requestKind), exchangeSessionID)
}

// DecodeAsk decodes the header written by AppendAsk and returns the remaining bytes.
func DecodeAsk(b []byte) (requestKind byte, exchangeSessionID uint64, rest []byte, err error) {
	if len(b) < 9 {
		return 0, 0, nil, ErrMalformed
	}
	return b[0], binary.LittleEndian.Uint64(b[1:]), b[9:], nil
}

// A Version identifies the content of one replica's record for a key. For a last-writer-wins record, the write's
// unique ID (its dot) is enough. A record with a version vector also needs a digest, because two replicas may share
// the newest write but hold different siblings.
type Version struct {
	Dot vclock.Dot
	// Causal is a hash of the whole record, which tells apart records with the same Dot but different siblings. It
	// is zero for a last-writer-wins record.
	Causal merkle.Digest
}

// Version returns the Version that identifies the record's content.
func (r *KeyRecord) Version() Version {
	v := Version{Dot: r.Dot}
	if r.Causal {
		v.Causal = r.Digest()
	}
	return v
}

// Digest returns a hash of the record that is the same on all replicas.
//
// For a last-writer-wins record, it hashes the write's unique ID instead of the value. Replicas thus agree even if
// one has already discarded an expired value. These fields are hashed, with sizes in bytes:
//
//	key length 2 | key | flags 1 | stamp 8 | actor 8 | deadline 8 | causal: the set's encoding
func (r *KeyRecord) Digest() merkle.Digest {
	var buf [256]byte
	b := binary.LittleEndian.AppendUint16(buf[:0], uint16(len(r.Key)))
	head := r.Record
	head.Deadline = vclock.Expiry(head.Deadline)
	b = appendRecordHeader(append(b, r.Key...), head)
	if r.Causal {
		b = append(b, r.Value...)
	}
	return merkle.Sum(b)
}

// A TokenVersions lists the keys and versions that one owner currently stores at a token. There is usually one key,
// or none if the owner lacks the record.
type TokenVersions struct {
	Token    uint64
	Keys     [][]byte
	Versions []Version
}

// AppendTokenVersions encodes one item of an ExchangeVersions message, which consists of an 8-byte session ID and a
// list of items. The encoding is, with sizes in bytes:
//
//	token 8 | keys 2 | (key length 2 | key | stamp 8 | actor 8 | causal 1 | [digest 16])*
func AppendTokenVersions(dst []byte, t *TokenVersions) []byte {
	dst = binary.LittleEndian.AppendUint64(dst, t.Token)
	dst = binary.LittleEndian.AppendUint16(dst, uint16(len(t.Keys)))
	for i, key := range t.Keys {
		dst = binary.LittleEndian.AppendUint16(dst, uint16(len(key)))
		dst = append(dst, key...)
		v := &t.Versions[i]
		dst = binary.LittleEndian.AppendUint64(dst, v.Dot.Stamp)
		dst = binary.LittleEndian.AppendUint64(dst, v.Dot.Actor)
		if v.Causal == (merkle.Digest{}) {
			dst = append(dst, 0)
		} else {
			dst = append(append(dst, 1), v.Causal[:]...)
		}
	}
	return dst
}

// DecodeTokenVersions decodes a sequence of items written by AppendTokenVersions. Keys alias b.
func DecodeTokenVersions(b []byte) ([]TokenVersions, error) {
	var items []TokenVersions
	for len(b) > 0 {
		if len(b) < 10 {
			return nil, ErrMalformed
		}
		t := TokenVersions{Token: binary.LittleEndian.Uint64(b)}
		n := int(binary.LittleEndian.Uint16(b[8:]))
		b = b[10:]
		for range n {
			key, rest, err := decodeKey(b)
			if err != nil || len(key) == 0 || len(rest) < 17 {
				return nil, ErrMalformed
			}
			t.Keys = append(t.Keys, key)
			b = rest
			v := Version{Dot: vclock.Dot{Stamp: binary.LittleEndian.Uint64(b), Actor: binary.LittleEndian.Uint64(b[8:])}}
			causal := b[16]
			b = b[17:]
			if causal > 1 || (causal == 1 && len(b) < merkle.DigestBytes) {
				return nil, ErrMalformed
			}
			if causal == 1 {
				v.Causal = merkle.Digest(b)
				b = b[merkle.DigestBytes:]
			}
			t.Versions = append(t.Versions, v)
		}
		items = append(items, t)
	}
	return items, nil
}

// Compare compares the peer's versions in t with the local records at the same token. It returns the indexes of the
// local records to send, and the keys to request. Causal records that differ go both ways, because each may lack
// siblings of the other.
func (t *TokenVersions) Compare(local []KeyRecord) (send []int, want [][]byte) {
	for i := range local {
		at := slices.IndexFunc(t.Keys, func(k []byte) bool { return bytes.Equal(k, local[i].Key) })
		if at < 0 {
			send = append(send, i)
			continue
		}
		theirs := t.Versions[at]
		ours := local[i].Version()
		causal := theirs.Causal != ours.Causal
		if theirs.Dot.Less(ours.Dot) || causal {
			send = append(send, i)
		}
		if ours.Dot.Less(theirs.Dot) || causal {
			want = append(want, t.Keys[at])
		}
	}
	for _, key := range t.Keys {
		if !slices.ContainsFunc(local, func(r KeyRecord) bool { return bytes.Equal(r.Key, key) }) {
			want = append(want, key)
		}
	}
	return send, want
}

// An ExchangeMissing is the anti-entropy reply to a list of key versions (ExchangeVersions). It carries the records
// that the initiator lacks, and requests those that the responder lacks. The encoding is, with sizes in bytes:
//
//	reply head | answered 4 | records 4 | record* | wanted 4 | (key length 2 | key)*
type ExchangeMissing struct {
	Reply
	// Answered is the number of request items that were processed. The remaining items must be sent again.
	Answered uint32
	// Records holds the records that the initiator lacks.
	Records []KeyRecord
	// Wanted holds the keys of the records that the responder lacks.
	Wanted [][]byte
}

// Append encodes the message.
func (m *ExchangeMissing) Append(dst []byte) []byte {
	dst = binary.LittleEndian.AppendUint32(m.AppendHead(dst), m.Answered)
	dst = binary.LittleEndian.AppendUint32(dst, uint32(len(m.Records)))
	for i := range m.Records {
		dst = appendKeyRecord(dst, &m.Records[i])
	}
	dst = binary.LittleEndian.AppendUint32(dst, uint32(len(m.Wanted)))
	for _, key := range m.Wanted {
		dst = append(binary.LittleEndian.AppendUint16(dst, uint16(len(key))), key...)
	}
	return dst
}

// DecodeExchangeMissing decodes an ExchangeMissing. If the status is not OK, only Reply is set.
func DecodeExchangeMissing(b []byte) (ExchangeMissing, error) {
	var m ExchangeMissing
	var err error
	if m.Reply, b, err = CutReply(b); err != nil || m.Status != OK {
		return m, err
	}
	if len(b) < 12 {
		return m, ErrMalformed
	}
	m.Answered = binary.LittleEndian.Uint32(b)
	if m.Records, b, err = decodeKeyRecordsInto(nil, b[8:], int(binary.LittleEndian.Uint32(b[4:]))); err != nil {
		return m, err
	}
	if len(b) < 4 {
		return m, ErrMalformed
	}
	n := binary.LittleEndian.Uint32(b)
	b = b[4:]
	for ; n > 0; n-- {
		key, rest, err := decodeKey(b)
		if err != nil || len(key) == 0 {
			return m, ErrMalformed
		}
		m.Wanted = append(m.Wanted, key)
		b = rest
	}
	if len(b) > 0 {
		return m, ErrMalformed
	}
	return m, nil
}

// AskChecksums asks an owner for checksums of its partitions, covering the writes up to the timestamp UpTo. Chunk is
// the number of partitions per checksum. The reply has the usual header, followed by the 16-byte checksums in order.
// The encoding is, with sizes in bytes:
//
//	kind 1 | to 8 | epoch 8 | stamp 8 | up to 8 | chunk 4 | partitions, a bit each
type AskChecksums struct {
	// To, Epoch and Stamp are the receiver's UID and the sender's epoch and clock, as in [Request].
	To, Epoch, Stamp uint64
	UpTo             uint64
	Chunk            uint32
	Partitions       []byte
}

const askChecksumsHeaderSize = 1 + 8*4 + 4

// Append encodes the message.
func (a *AskChecksums) Append(dst []byte) []byte {
	dst = append(dst, ExchangeChecksums)
	dst = appendUint64s(dst, a.To, a.Epoch, a.Stamp, a.UpTo)
	return append(binary.LittleEndian.AppendUint32(dst, a.Chunk), a.Partitions...)
}

// DecodeAskChecksums decodes the output of AskChecksums.Append. Partitions alias b.
func DecodeAskChecksums(b []byte) (AskChecksums, error) {
	if len(b) < askChecksumsHeaderSize || b[0] != ExchangeChecksums {
		return AskChecksums{}, ErrMalformed
	}
	u := func(at int) uint64 { return binary.LittleEndian.Uint64(b[at:]) }
	a := AskChecksums{To: u(1), Epoch: u(9), Stamp: u(17), UpTo: u(25),
		Chunk: binary.LittleEndian.Uint32(b[33:]), Partitions: b[askChecksumsHeaderSize:]}
	if a.Chunk == 0 || a.Chunk > MaxHorizonRuns {
		return AskChecksums{}, ErrMalformed
	}
	return a, nil
}
