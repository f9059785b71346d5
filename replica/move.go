package replica

import (
	"encoding/binary"
	"math"
	"time"
)

const (
	// OpStream asks an old owner for one page of a partition that is being rebalanced. The request is a StreamRequest,
	// and the reply is a StreamPage.
	OpStream Op = 48
	// OpReport asks a member for its rebalancing progress. The request is a read request whose key is ignored, and
	// the reply is a Report.
	OpReport Op = 49
)

// A StreamRequest requests one page of data during rebalancing or a rebuild. It selects the records with tokens from Lo
// to Hi, which must lie in one partition. The encoding is, with sizes in bytes:
//
//	to 8 | epoch 8 | stamp 8 | lo 8 | hi 8 | above 8 | close up to 8 | bytes 8 | largest 8 | (token 8 | sum 8)*
type StreamRequest struct {
	// To, Epoch and Stamp are the receiver's UID and the sender's epoch and clock, as in [Request].
	To, Epoch, Stamp uint64
	Lo, Hi           uint64
	// Above restricts the reply to records with a timestamp above this value.
	Above uint64
	// CloseUpTo, if not 0, asks the owner to reject future writes with timestamps up to this value.
	//
	// A node sets it while recovering lost data. A write that the node acknowledged before the loss may not have
	// reached this owner yet. If the owner accepted that write after sending the page, the node would not recover
	// it.
	CloseUpTo uint64
	// Bytes is the requested page size.
	Bytes uint64
	// Largest is the size of the largest record that the requester accepts, or 0 for no limit. It may exceed the
	// page size. If the next record is too large, the owner replies with the status Overloaded.
	Largest uint64
	// Have lists the records that the requester already has, in token order. See AppendHave.
	Have []byte
	// Blocks allows the reply to contain raw SSTable blocks.
	Blocks bool
	// WantsLimits asks the owner to state its StreamLimits.
	WantsLimits bool
}

// StreamLimits are the sizes that an owner can serve to one requester.
type StreamLimits struct {
	// PageBytes is the size of the largest page.
	PageBytes uint64
	// WindowBytes is the combined size of the pages that may be requested at once.
	WindowBytes uint64
}

const (
	streamRequestHeaderSize = 9 * 8
	haveEntrySize           = 16
	// StreamRequest.Blocks is encoded as a dummy entry at the end of the StreamRequest.Have list.
	// blocksToken and blocksFormat are that entry's token and fingerprint.
	blocksToken  = math.MaxUint64
	blocksFormat = 1
	// StreamRequest.WantsLimits is a similar entry, which precedes that one. An owner that does not know it matches no
	// record with it.
	limitsFormat = 2
	// streamLimitsSize is the size of the limits in a StreamPage, including the zero that introduces them.
	streamLimitsSize = 4 * 8
)

// Append encodes the message.
func (q *StreamRequest) Append(dst []byte) []byte {
	dst = append(appendUint64s(dst, q.To, q.Epoch, q.Stamp, q.Lo, q.Hi, q.Above, q.CloseUpTo, q.Bytes, q.Largest), q.Have...)
	if q.WantsLimits {
		dst = appendUint64s(dst, blocksToken, limitsFormat)
	}
	if q.Blocks {
		dst = appendUint64s(dst, blocksToken, blocksFormat)
	}
	return dst
}

// DecodeStreamRequest decodes the output of StreamRequest.Append. Have aliases encodedPageRequest.
func DecodeStreamRequest(encodedPageRequest []byte) (StreamRequest, error) {
	if len(encodedPageRequest) < streamRequestHeaderSize || (len(encodedPageRequest)-streamRequestHeaderSize)%haveEntrySize != 0 || uint64At(encodedPageRequest, 3) > uint64At(encodedPageRequest, 4) {
		return StreamRequest{}, ErrMalformed
	}
	q := StreamRequest{
		To:        uint64At(encodedPageRequest, 0),
		Epoch:     uint64At(encodedPageRequest, 1),
		Stamp:     uint64At(encodedPageRequest, 2),
		Lo:        uint64At(encodedPageRequest, 3),
		Hi:        uint64At(encodedPageRequest, 4),
		Above:     uint64At(encodedPageRequest, 5),
		CloseUpTo: uint64At(encodedPageRequest, 6),
		Bytes:     uint64At(encodedPageRequest, 7),
		Largest:   uint64At(encodedPageRequest, 8),
		Have:      encodedPageRequest[streamRequestHeaderSize:],
	}
	q.Have, q.Blocks = cutDummyEntry(q.Have, blocksFormat)
	q.Have, q.WantsLimits = cutDummyEntry(q.Have, limitsFormat)
	return q, nil
}

// cutDummyEntry removes the last entry of have if it is the dummy entry with the given fingerprint.
func cutDummyEntry(have []byte, format uint64) (rest []byte, found bool) {
	n := len(have) - haveEntrySize
	if n < 0 || uint64At(have[n:], 0) != blocksToken || uint64At(have[n:], 1) != format {
		return have, false
	}
	return have[:n], true
}

// AppendHave adds a record to the list of records that the requester already has (StreamRequest.Have), so that the
// owner does not send it.
func AppendHave(skipList []byte, token uint64, alreadyStored *KeyRecord) []byte {
	return appendUint64s(skipList, token, alreadyStored.fingerprint())
}

// Has reports whether the requester already has r. Call it in ascending token order, because it consumes the list
// q.Have as it goes.
func (q *StreamRequest) Has(token uint64, r *KeyRecord) (requesterHasRecord bool) {
	for len(q.Have) > 0 && uint64At(q.Have, 0) < token {
		q.Have = q.Have[haveEntrySize:]
	}
	for b := q.Have; len(b) > 0 && uint64At(b, 0) == token; b = b[haveEntrySize:] {
		if uint64At(b, 1) == r.fingerprint() {
			return true
		}
	}
	return false
}

// fingerprint returns a hash that distinguishes records with the same token. For a last-writer-wins record it uses
// only the write's timestamp and random writer ID, which together are unique.
func (r *KeyRecord) fingerprint() uint64 {
	if r.Causal {
		d := r.Digest()
		return uint64At(d[:], 0)
	}
	return r.Dot.Stamp + r.Dot.Actor
}

// A StreamPage is the reply to a StreamRequest. It holds one page of records. The encoding is, with sizes in bytes:
//
//	reply head | end 8 | closed 8 | recorded 8 | pause 8, nanoseconds | count 8 | record*, as in a Batch
//	| [0 8 | page 8 | window 8 | served 8, nanoseconds] | [length 8 | blocks]
type StreamPage struct {
	Reply
	// End is the last token that the page covers.
	End uint64
	// Horizon is the sender's tombstone GC state for the partition.
	Horizon Horizon
	// Pause is how long the requester should wait before the next page, to leave capacity for the owner's clients.
	Pause   time.Duration
	Records []KeyRecord
	// Blocks holds raw SSTable blocks, encoded as an lsm.Blocks, if the request allowed them. They contain no write
	// newer than the tombstone GC horizon. The receiver must merge Blocks and Records to get the owner's data.
	Blocks []byte
	// Limits and Served are zero unless the request has WantsLimits, and the owner knows that field. Served is how long
	// the request was at the owner.
	Limits StreamLimits
	Served time.Duration
}

// AppendHead encodes the header of the page. The caller must append recordCount records after it.
func (p *StreamPage) AppendHead(dst []byte, recordCount int) []byte {
	return appendUint64s(p.Reply.AppendHead(dst), p.End, p.Horizon.Closed, p.Horizon.Recorded, uint64(p.Pause), uint64(recordCount))
}

// AppendStreamRecord appends one record to a page whose header was written by StreamPage.AppendHead.
func AppendStreamRecord(page []byte, r *KeyRecord) []byte { return appendKeyRecord(page, r) }

// AppendLimits encodes Limits and Served, which follow the records if the request has WantsLimits.
func (p *StreamPage) AppendLimits(dst []byte) []byte {
	return appendUint64s(dst, 0, p.Limits.PageBytes, p.Limits.WindowBytes, uint64(p.Served))
}

// AppendBlocksHead encodes the length prefix of Blocks, which follows the records. Blocks must not be empty.
func (p *StreamPage) AppendBlocksHead(dst []byte) []byte {
	return appendUint64s(dst, uint64(len(p.Blocks)))
}

// DecodeStreamPageInto decodes a page. It reuses the records slice if it is large enough. Keys and values alias b.
func DecodeStreamPageInto(records []KeyRecord, b []byte) (StreamPage, error) {
	head, b, err := CutReply(b)
	if err != nil || len(b) < 5*8 || uint64At(b, 4) > uint64(len(b)) {
		return StreamPage{}, ErrMalformed
	}
	p := StreamPage{Reply: head, End: uint64At(b, 0), Horizon: Horizon{uint64At(b, 1), uint64At(b, 2)}, Pause: time.Duration(uint64At(b, 3))}
	p.Records, b, err = decodeKeyRecordsInto(records, b[5*8:], int(uint64At(b, 4)))
	if len(b) >= streamLimitsSize && uint64At(b, 0) == 0 {
		p.Limits = StreamLimits{PageBytes: uint64At(b, 1), WindowBytes: uint64At(b, 2)}
		p.Served = time.Duration(uint64At(b, 3))
		b = b[streamLimitsSize:]
	}
	if len(b) > 8 && uint64At(b, 0) == uint64(len(b)-8) {
		p.Blocks = b[8:]
		b = nil
	}
	if err != nil || len(b) > 0 {
		return StreamPage{}, ErrMalformed
	}
	return p, nil
}

// A Report describes a member's rebalancing progress in the epoch given by Reply.Epoch. The encoding is, with sizes
// in bytes:
//
//	reply head | flags 8 | to stream 8 | pending 8 | lacking 8 | records 8 | bytes 8 | rate 8 | left 8 | move 8
//	| (length 4 | bytes) of unfit, stuck and incomplete [| length 4 | instance]
//
// Later versions may append to it.
type Report struct {
	Reply
	// A leaving member is not removed while either of these flags is set:
	//   - Keeps means that the member still stores sloppy-quorum hints that it must deliver.
	//   - Serving means that the member may still be coordinating client calls.
	Keeps, Serving bool
	// Lacking is the number of moving partitions that the member has not yet stored completely and durably.
	Lacking uint64
	// Unfit is the reason why the member cannot take data, or "" if it can.
	Unfit string
	// DiskFails is set while the member refuses writes although it has space. Unfit may still be "" if the error is
	// recent. Release 0.11.0 never sets it.
	DiskFails bool
	// Move identifies the rebalancing operation that the following fields describe. If none is running, they
	// describe the member's most recent one.
	Move uint64
	// ToStream is the number of partitions that the member must copy from other nodes. Pending is how many of those
	// partitions it has not finished copying.
	ToStream, Pending uint64
	// Records and Bytes count the data that the member has received for this rebalancing since its last restart.
	// Rate is the transfer speed in bytes per second.
	Records, Bytes, Rate uint64
	// Left estimates how long the member needs to finish copying its partitions. It is 0 if there is no estimate.
	Left time.Duration
	// Stuck says why the member is holding up a move, such as the error of its last streaming request. It may be "".
	Stuck string
	// Incomplete is a bitmap of the partitions in which the member has lost data.
	Incomplete []byte
	// Instance is a JSON description of the member's process, used to choose owners and standbys.
	Instance string
}

// Append encodes the message.
func (r *Report) Append(dst []byte) []byte {
	var flags uint64
	for i, set := range []bool{r.Keeps, r.Serving, r.DiskFails} {
		if set {
			flags |= 1 << i
		}
	}
	dst = appendUint64s(r.AppendHead(dst), flags, r.ToStream, r.Pending, r.Lacking, r.Records, r.Bytes, r.Rate, uint64(r.Left), r.Move)
	for _, s := range []string{r.Unfit, r.Stuck, string(r.Incomplete)} {
		dst = append(binary.LittleEndian.AppendUint32(dst, uint32(len(s))), s...)
	}
	if r.Instance != "" {
		dst = append(binary.LittleEndian.AppendUint32(dst, uint32(len(r.Instance))), r.Instance...)
	}
	return dst
}

// DecodeReport decodes the output of Report.Append. Incomplete aliases b.
func DecodeReport(b []byte) (Report, error) {
	head, b, err := CutReply(b)
	if err != nil || len(b) < 9*8 {
		return Report{}, ErrMalformed
	}
	r := Report{Reply: head, Keeps: b[0]&1 != 0, Serving: b[0]&2 != 0, DiskFails: b[0]&4 != 0,
		ToStream: uint64At(b, 1), Pending: uint64At(b, 2), Lacking: uint64At(b, 3),
		Records: uint64At(b, 4), Bytes: uint64At(b, 5), Rate: uint64At(b, 6), Left: time.Duration(uint64At(b, 7)), Move: uint64At(b, 8)}
	b = b[9*8:]
	var parts [3][]byte
	for i := range parts {
		if len(b) < 4 || uint64(binary.LittleEndian.Uint32(b)) > uint64(len(b)-4) {
			return Report{}, ErrMalformed
		}
		end := 4 + int(binary.LittleEndian.Uint32(b))
		parts[i] = b[4:end]
		b = b[end:]
	}
	r.Unfit = string(parts[0])
	r.Stuck = string(parts[1])
	r.Incomplete = parts[2]
	if len(b) >= 4 && uint64(binary.LittleEndian.Uint32(b)) <= uint64(len(b)-4) {
		r.Instance = string(b[4:][:binary.LittleEndian.Uint32(b)])
	}
	return r, nil
}

// boolByte returns 1 for true and 0 for false.
func boolByte(set bool) byte {
	if set {
		return 1
	}
	return 0
}

func appendUint64s(dst []byte, words ...uint64) []byte {
	for _, w := range words {
		dst = binary.LittleEndian.AppendUint64(dst, w)
	}
	return dst
}

// uint64At returns the i-th little-endian uint64 in b.
func uint64At(b []byte, i int) uint64 { return binary.LittleEndian.Uint64(b[8*i:]) }

// OpSizes asks how many bytes it would take to stream some partitions. The request is a read request whose key is a
// bitmap of those partitions. The reply is a SizesReply.
const OpSizes Op = 60

// A SizesReply holds the sizes of the partitions that the member has measured. The encoding is, with sizes in
// bytes:
//
//	reply head | (partition 8 | bytes 8)*
type SizesReply struct {
	Reply
	Sizes []Size
}

// A Size is the number of bytes needed to stream one partition.
type Size struct{ Partition, Bytes uint64 }

// Append encodes the reply.
func (p *SizesReply) Append(dst []byte) []byte {
	dst = p.AppendHead(dst)
	for _, s := range p.Sizes {
		dst = binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(dst, s.Partition), s.Bytes)
	}
	return dst
}

// DecodeSizesReply decodes a SizesReply. If the status is not OK, only Reply is set.
func DecodeSizesReply(b []byte) (SizesReply, error) {
	head, rest, err := CutReply(b)
	p := SizesReply{Reply: head}
	if err != nil || p.Status != OK {
		return p, err
	}
	if len(rest)%16 != 0 {
		return SizesReply{}, ErrMalformed
	}
	for ; len(rest) > 0; rest = rest[16:] {
		p.Sizes = append(p.Sizes, Size{uint64At(rest, 0), uint64At(rest, 1)})
	}
	return p, nil
}
