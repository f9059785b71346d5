package gossip

import (
	"encoding/binary"
	"errors"
)

// These are the size limits of the encoding. A message that exceeds them is rejected.
const (
	MaxIDBytes      = 128
	MaxAddrBytes    = 255
	MaxMetaBytes    = 512
	MaxMessageBytes = 64 << 10

	// maxDigestBytes limits a ping that carries a digest of the member table, so that the ping fits in one packet.
	maxDigestBytes = 1000
	// maxShortDigestBytes limits the size of the second ping in each gossip round. It is enough for the recent
	// updates, or for the whole member table of a small cluster.
	maxShortDigestBytes = 400
	// maxReplyBytes limits a reply that carries addresses and metadata.
	maxReplyBytes = 32 << 10

	formatVersion = 1
)

// A messageKind identifies the type of a message. New kinds may only be appended.
//
// Member A gossips with member B as follows:
//
//	A -> B  ping          a digest of A's member table
//	B -> A  ack           B's newer entries, and requests for those it lacks
//	A -> B  delta         the requested addresses and metadata
//
// If B does not answer, A probes it through a third member, C:
//
//	A -> C  ping request  C acknowledges it
//	C -> B  ping
//	B -> C  ack
//	C -> A  indirect ack
type messageKind uint8

const (
	// kindPing is a probe with a digest. It is answered by an ack with the same nonce.
	kindPing messageKind = 1 + iota
	// kindAck answers a ping with newer entries, requests for missing entries, and recent updates.
	kindAck
	// kindDelta carries the addresses and metadata that the peer requested.
	kindDelta
	// kindPingRequest asks the receiver to probe a third member on the sender's behalf.
	kindPingRequest
	// kindIndirectAck tells the node that requested an indirect probe that the target has answered.
	kindIndirectAck
)

// A header starts every message. It identifies the sender and carries the sender's version.
//
//	format 1 | kind 1 | nonce 8 | id | addr | incarnation 8 | heartbeat | bodyAt | members | about | extension | entries
//
// bodyAt is the heartbeat at which the sender last set its address and metadata, and members is the size of its
// member table. about is the ID of the target of an indirect probe. The receiver uses the header to update its
// record of the sender.
//
// A number after a name is the field's size in bytes, and such integers are big-endian. The fields id, addr and
// about have a one-byte length prefix. The extension has a uvarint length prefix, and this version skips it. The
// other fields are uvarints, and entries fill the rest of the message.
type header struct {
	kind  messageKind
	nonce uint64
	// from holds the sender's ID, address and version, but not its metadata.
	from entry
	// members is the number of members that the sender knows, including itself.
	members uint64
	about   []byte
}

// An entry is an update about one member:
//
//	length 2 | flags 1 | id | incarnation 8 | heartbeat | bodyAt | addr | metaLength 2, meta
//
// The flags hold the state in the low two bits. Bit 2 is set if addr and meta are present. bodyAt is the heartbeat
// at which the member last set them. Decoders skip any extra bytes at the end of an entry, so that later versions
// can add fields. The slices of a decoded entry alias the message.
//
// An outdated entry also acts as a request, because the receiver replies with its newer version. No member has
// incarnation 0, so that value requests everything about the member.
type entry struct {
	version
	id     []byte
	bodyAt uint64
	// hasBody is set if the entry includes the member's address and metadata.
	hasBody bool
	addr    []byte
	meta    []byte
}

const flagBody = 1 << 2

var (
	errMalformed    = errors.New("gossip: malformed message")
	errMetaTooLarge = errors.New("gossip: meta exceeds 512 bytes; store less in it")
)

func appendString[T string | []byte](b []byte, s T) []byte {
	return append(append(b, byte(len(s))), s...)
}

func appendHeader(b []byte, h *header) []byte {
	b = append(b, formatVersion, byte(h.kind))
	b = binary.BigEndian.AppendUint64(b, h.nonce)
	b = appendString(b, h.from.id)
	b = appendString(b, h.from.addr)
	b = binary.BigEndian.AppendUint64(b, h.from.incarnation)
	b = binary.AppendUvarint(b, h.from.heartbeat)
	b = binary.AppendUvarint(b, h.from.bodyAt)
	b = binary.AppendUvarint(b, h.members)
	b = appendString(b, h.about)
	// The header's extension field is unused, so write a length of zero.
	return append(b, 0)
}

// appendEntry appends an entry with m's version. If withAddrAndMeta is set, the entry includes m's address and
// metadata.
func appendEntry(b []byte, m *member, withAddrAndMeta bool) []byte {
	start := len(b)
	flags := byte(m.state)
	if withAddrAndMeta {
		flags |= flagBody
	}
	b = append(b, 0, 0, flags)
	b = appendString(b, m.id)
	b = binary.BigEndian.AppendUint64(b, m.incarnation)
	b = binary.AppendUvarint(b, m.heartbeat)
	b = binary.AppendUvarint(b, m.bodyAt)
	if withAddrAndMeta {
		b = appendString(b, m.addr)
		b = binary.BigEndian.AppendUint16(b, uint16(len(m.meta)))
		b = append(b, m.meta...)
	}
	binary.BigEndian.PutUint16(b[start:], uint16(len(b)-start-2))
	return b
}

// appendRequestForMemberState appends an entry that asks for everything about id.
func appendRequestForMemberState(b []byte, id []byte) []byte {
	b = append(b, 0, byte(1+1+len(id)+8+2), byte(Alive))
	b = appendString(b, id)
	return append(b, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0)
}

// A reader decodes a message without allocating. Malformed input sets the bad flag, which stays set. Reading past
// the end returns zero values.
type reader struct {
	b   []byte
	bad bool
}

func (r *reader) bytes(n uint64) []byte {
	if n > uint64(len(r.b)) {
		r.bad = true
		r.b = nil
		return nil
	}
	s := r.b[:n:n]
	r.b = r.b[n:]
	return s
}

func (r *reader) byte() byte {
	if len(r.b) == 0 {
		r.bad = true
		return 0
	}
	c := r.b[0]
	r.b = r.b[1:]
	return c
}

func (r *reader) uint16() uint64 {
	if s := r.bytes(2); s != nil {
		return uint64(binary.BigEndian.Uint16(s))
	}
	return 0
}

func (r *reader) uint64() uint64 {
	if s := r.bytes(8); s != nil {
		return binary.BigEndian.Uint64(s)
	}
	return 0
}

func (r *reader) uvarint() uint64 {
	if len(r.b) > 0 && r.b[0] < 0x80 {
		v := r.b[0]
		r.b = r.b[1:]
		return uint64(v)
	}
	v, n := binary.Uvarint(r.b)
	if n <= 0 {
		r.bad = true
		r.b = nil
		return 0
	}
	r.b = r.b[n:]
	return v
}

// string reads a string with a one-byte length prefix. A length outside [minLen, maxLen] marks the message as
// malformed.
func (r *reader) string(minLen, maxLen int) []byte {
	s := r.bytes(uint64(r.byte()))
	if len(s) < minLen || len(s) > maxLen {
		r.bad = true
	}
	return s
}

func (r *reader) readHeader(h *header) {
	if r.byte() != formatVersion {
		r.bad = true
	}
	h.kind = messageKind(r.byte())
	if h.kind < kindPing || h.kind > kindIndirectAck {
		r.bad = true
	}
	h.nonce = r.uint64()
	h.from.id = r.string(1, MaxIDBytes)
	h.from.addr = r.string(1, MaxAddrBytes)
	h.from.state = Alive
	h.from.incarnation = r.uint64()
	h.from.heartbeat = r.uvarint()
	h.from.bodyAt = r.uvarint()
	h.members = r.uvarint()
	h.about = r.string(0, MaxIDBytes)
	// Skip the extension field, which is reserved for later versions.
	r.bytes(r.uvarint())
	if h.from.incarnation == 0 || h.from.incarnation > maxIncarnation || h.from.heartbeat > maxHeartbeat {
		r.bad = true
	}
}

// readEntry reads the next entry, if there is one.
func (r *reader) readEntry(e *entry) bool {
	if r.bad || len(r.b) == 0 {
		return false
	}
	f := reader{b: r.bytes(r.uint16())}
	flags := f.byte()
	e.state = State(flags & 3)
	e.hasBody = flags&flagBody != 0
	e.id = f.string(1, MaxIDBytes)
	e.incarnation = f.uint64()
	e.heartbeat = f.uvarint()
	e.bodyAt = f.uvarint()
	e.addr = nil
	e.meta = nil
	if e.hasBody {
		e.addr = f.string(1, MaxAddrBytes)
		n := f.uint16()
		if n > MaxMetaBytes {
			f.bad = true
		}
		e.meta = f.bytes(n)
	}
	if f.bad || e.state == 0 || e.bodyAt > e.heartbeat || (e.hasBody && e.bodyAt == 0) {
		r.bad = true
	}
	return !r.bad
}

// decode validates all of msg and returns its header and a reader positioned at the first entry. Reading the
// entries cannot fail.
func decode(msg []byte) (h header, entries reader, err error) {
	if len(msg) > MaxMessageBytes {
		return h, entries, errMalformed
	}
	r := reader{b: msg}
	r.readHeader(&h)
	entries = r
	var e entry
	for r.readEntry(&e) {
	}
	if r.bad {
		return header{}, reader{}, errMalformed
	}
	return h, entries, nil
}
