package archive

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"slices"
	"sort"

	"github.com/klauspost/compress/s2"

	"example.com/kvstore/internal/store"
	"example.com/kvstore/topology"
)

const (
	// maxPageBytes leaves room for the largest record beside a page's blocks.
	maxPageBytes   = 2 * store.MaxRecordBytes
	maxHeaderBytes = 8 << 20
	maxObjectBytes = 2 * maxPageBytes
	entryBytes     = 20
)

// An Upload is a head with its parts.
type Upload struct {
	Name
	Header

	key    key
	sealer sealer
	epoch  *topology.Epoch // of a Placement
}

// A Header describes an upload. FORMAT.md says which kinds have which fields.
type Header struct {
	// Began is when the stream of a tail began, and Marks are the epochs that its node was in.
	Began int64  `json:"began,omitempty"`
	Marks []Mark `json:"marks,omitempty"`
	// Idle says that the next tail follows only a write, or after Heartbeat. Closed says that none follows.
	Idle   bool `json:"idle,omitempty"`
	Closed bool `json:"closed,omitempty"`
	// Every is the node's interval between tails, in milliseconds.
	Every int64 `json:"every,omitempty"`
	// Keep is the node's, in milliseconds. No pruner cuts it short.
	Keep int64 `json:"keep,omitempty"`
	// Scanned is the Through of the node's latest base or patch, so that its loss can be seen.
	Scanned int64 `json:"scanned,omitempty"`
	// Start is drawn anew by each start of the node, and is 0 in the tails of version 0.4.0. No later start finds the
	// ceiling of its clock below Reached. Both expose an older copy of the directory.
	Start   uint64 `json:"start,omitempty"`
	Reached uint64 `json:"reached,omitempty"`
	// Level counts how often the records were folded.
	Level int `json:"level,omitempty"`

	// Epoch is the one in which a base or patch has read its Extents.
	Epoch   uint64   `json:"epoch,omitempty"`
	Extents []Extent `json:"extents,omitempty"`
	// GapStream and GapFrom name the earlier stream that a patch bridges from, and a time that this has reached.
	GapStream uint64 `json:"gap_stream,omitempty"`
	GapFrom   int64  `json:"gap_from,omitempty"`

	// Topology is the encoded epoch of a placement.
	Topology []byte `json:"topology,omitempty"`

	// Highest is the highest stamp of a record outside of blocks, and Clock the highest that the node had seen.
	Highest uint64 `json:"highest,omitempty"`
	Clock   uint64 `json:"clock,omitempty"`
	// Bytes is the size of all pages as they are stored.
	Bytes int64 `json:"bytes,omitempty"`
	// Parts come first in the order of tokens, and then the pages of the head, which Index lists.
	Parts []Part `json:"parts,omitempty"`
	Index []byte `json:"index,omitempty"`
}

// A Mark says that a node is in an epoch from a time on. Epoch 0 stands for a node that was no member yet.
type Mark struct {
	Time      int64  `json:"time"`
	Epoch     uint64 `json:"epoch"`
	Placement uint64 `json:"placement"`
}

// An Extent is a run of partitions in a base or patch.
type Extent struct {
	First int `json:"first"`
	Last  int `json:"last"`
	// Horizon is that of a base when it was read. A patch has all that its node holds above it.
	Horizon uint64 `json:"floor"`
	// Bridges says that a patch has all that its node has logged since Header.GapFrom.
	Bridges bool `json:"bridges,omitempty"`
}

// A Part has Bytes of pages with the tokens from Lo to Hi, and behind them IndexBytes of their sealed index.
type Part struct {
	Lo         uint64 `json:"lo"`
	Hi         uint64 `json:"hi"`
	Bytes      int    `json:"bytes"`
	IndexBytes int    `json:"index_bytes"`
}

// MayHaveHoles reports whether a tail is of version 0.4.0, whose patches could leave writes out after a full buffer.
func (h *Header) MayHaveHoles() bool { return h.Start == 0 }

// ClusterOf is the id of an epoch's cluster, as names have it.
func ClusterOf(e *topology.Epoch) string { return fmt.Sprintf("%x", e.Cluster) }

// PlacementOf is the number of the last epoch, up to e, in which the owners of any partition have changed.
func PlacementOf(e *topology.Epoch) (number uint64) {
	for p := range e.Ring.Partitions() {
		number = max(number, e.Ring.Changed(p))
	}
	return number
}

// Extend adds partition p, which is above those that the header has.
func (h *Header) Extend(p int, horizon uint64, bridges bool) {
	if n := len(h.Extents) - 1; n >= 0 && h.Extents[n] == (Extent{h.Extents[n].First, p - 1, horizon, bridges}) {
		h.Extents[n].Last = p
		return
	}
	h.Extents = append(h.Extents, Extent{p, p, horizon, bridges})
}

// extentOf gives the one with partition p, or nil.
func (h *Header) extentOf(p int) *Extent {
	i := sort.Search(len(h.Extents), func(i int) bool { return h.Extents[i].Last >= p })
	if i == len(h.Extents) || h.Extents[i].First > p {
		return nil
	}
	return &h.Extents[i]
}

// Head reads the header of an upload.
func (r *Remote) Head(ctx context.Context, n Name) (*Upload, error) {
	b, err := r.get(ctx, n, 0, preambleBytes+n.N)
	if err != nil {
		return nil, err
	}
	k, err := r.keys.find(n, b[:preambleBytes])
	if err != nil {
		return nil, err
	}
	u := &Upload{Name: n, key: k, sealer: k.sealer(n)}
	packed, opened := u.sealer.open(nil, b[preambleBytes:], []byte(n.String()))
	text, unpacked := decompress(nil, packed, maxHeaderBytes)
	decoded := u.decode(text)
	if !opened || !unpacked || !decoded {
		return nil, newDefect(n, isDamaged)
	}
	return u, nil
}

// decode fills in the header, and reports whether it is valid.
func (u *Upload) decode(text []byte) bool {
	err := json.Unmarshal(text, &u.Header)
	if err == nil && u.Kind == Placement {
		u.epoch, err = topology.DecodeEpoch(u.Topology)
		u.Topology = nil
	}
	if u.epoch != nil {
		_, err = ParseOrigin(u.epoch.Origin)
	}
	unreadable := func(p Part) bool {
		return p.Bytes <= 0 || p.Bytes > maxObjectBytes || p.IndexBytes <= 0 || p.IndexBytes > maxHeaderBytes
	}
	return err == nil && !slices.ContainsFunc(u.Parts, unreadable) && (u.Kind != Tail || len(u.Marks) > 0)
}

// decompress decompresses at most limit bytes into the memory of dst.
func decompress(dst, packed []byte, limit int) ([]byte, bool) {
	if n, err := s2.DecodedLen(packed); err != nil || n > limit {
		return nil, false
	}
	plain, err := s2.Decode(dst[:cap(dst)], packed)
	return plain, err == nil
}

// An indexEntry of an index locates the page with the tokens from lo to hi.
type indexEntry struct {
	lo, hi       uint64
	offset, size int
}

func (e indexEntry) append(index []byte) []byte {
	index = binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(index, e.lo), e.hi)
	return binary.LittleEndian.AppendUint32(index, uint32(e.size))
}

func decodeIndex(index []byte) (entries []indexEntry, ok bool) {
	var last indexEntry
	for ; len(index) >= entryBytes; index = index[entryBytes:] {
		e := indexEntry{binary.LittleEndian.Uint64(index), binary.LittleEndian.Uint64(index[8:]), last.offset + last.size, int(binary.LittleEndian.Uint32(index[16:]))}
		if e.lo < last.hi || e.hi < e.lo || e.size <= 0 || e.size > maxPageBytes || e.offset > maxObjectBytes {
			return nil, false
		}
		entries = append(entries, e)
		last = e
	}
	return entries, len(index) == 0
}

// lastToken is the highest one that the pages have. The last page is always in the head.
func (h *Header) lastToken() uint64 {
	if len(h.Index) < entryBytes {
		return 0
	}
	return binary.LittleEndian.Uint64(h.Index[len(h.Index)-entryBytes+8:])
}
