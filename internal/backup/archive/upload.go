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
	"example.com/kvstore/internal/topology"
)

const (
	// maxPageBytes limits the size of a page. It leaves room for copied SSTable blocks in addition to the largest
	// possible record.
	maxPageBytes    = 2 * store.MaxRecordBytes
	maxHeaderBytes  = 8 << 20
	maxObjectBytes  = 2 * maxPageBytes
	indexEntryBytes = 20
)

// An Upload describes one log segment, base backup, incremental backup or placement (an assignment of partitions to
// owners). It is stored as a head object, which holds the header, and zero or more part objects.
type Upload struct {
	Name
	Header

	key    encryptionKey
	sealer sealer
	epoch  *topology.Epoch // the decoded Header.Topology; set only for a Placement upload
}

// A Header describes an upload. FORMAT.md says which kinds have which fields.
type Header struct {
	// StreamBegan is the time, in Unix milliseconds, since which the node has uploaded log segments without a gap.
	StreamBegan int64 `json:"began,omitempty"`
	// EpochMarkers lists the epochs that the node was in during the log segment.
	EpochMarkers []EpochMarker `json:"marks,omitempty"`
	// Idle is set if the node has had no recent writes. It then pauses its uploads until the next write, or for at
	// most the Heartbeat interval.
	Idle bool `json:"idle,omitempty"`
	// Closed is set in the last log segment before the node shuts down.
	Closed bool `json:"closed,omitempty"`
	// Every is the node's interval between log segments, in milliseconds.
	Every int64 `json:"every,omitempty"`
	// Keep is the node's retention period in milliseconds. A pruner with a shorter setting still respects it.
	Keep int64 `json:"keep,omitempty"`
	// LastBackupEnd is the end time of the node's latest base or incremental backup, in Unix milliseconds. It lets
	// a reader notice if that backup is missing from the bucket.
	LastBackupEnd int64 `json:"scanned,omitempty"`
	// RunID is a random number that changes whenever the node starts. It is 0 in the log segments of version 0.4.0.
	RunID uint64 `json:"start,omitempty"`
	// DurableStamp is a clock timestamp that the node had saved to disk. If the node later starts and finds a saved
	// timestamp below DurableStamp, its data directory was replaced by an older copy.
	DurableStamp uint64 `json:"reached,omitempty"`
	// Level counts how often the log segment's records have been compacted.
	Level int `json:"level,omitempty"`

	// Epoch is the membership epoch in which a base or incremental backup was taken. A backup that fills a gap in
	// the archived log instead names an epoch that was current during the gap.
	Epoch uint64 `json:"epoch,omitempty"`
	// Extents lists the partitions in the backup.
	Extents []PartitionRange `json:"extents,omitempty"`
	// If a node fails to archive part of its log, it fills the gap with an incremental backup. In such a backup,
	// GapStream identifies the interrupted sequence of log segments, and GapFrom is the time from which the backup
	// includes changes.
	GapStream uint64 `json:"gap_stream,omitempty"`
	GapFrom   int64  `json:"gap_from,omitempty"`

	// Topology is the encoded cluster topology. It is set only in an upload of kind Placement.
	Topology []byte `json:"topology,omitempty"`

	// Highest is the highest timestamp among the upload's records, ignoring those that were copied as raw SSTable
	// blocks.
	Highest uint64 `json:"highest,omitempty"`
	// Clock is the highest timestamp that the uploading node had seen.
	Clock uint64 `json:"clock,omitempty"`
	// Bytes is the size of all pages as they are stored.
	Bytes int64 `json:"bytes,omitempty"`
	// A large upload is split over several objects. Parts lists the additional objects in token order. The last
	// pages are in the same object as this header, and Index locates them.
	Parts []UploadPart `json:"parts,omitempty"`
	Index []byte       `json:"index,omitempty"`
}

// An EpochMarker says which membership epoch a node was in, starting at Time. Epoch 0 means that the node was not a
// member yet.
type EpochMarker struct {
	Time      int64  `json:"time"`
	Epoch     uint64 `json:"epoch"`
	Placement uint64 `json:"placement"`
}

// A PartitionRange is a run of partitions in a base or incremental backup.
type PartitionRange struct {
	First int `json:"first"`
	Last  int `json:"last"`
	// Horizon is a timestamp whose meaning depends on the kind of backup:
	//   - A base backup contains every write up to Horizon, which is the partitions' tombstone GC horizon.
	//   - An incremental backup contains its node's records that are newer than Horizon, except perhaps those
	//     logged between the backup's start and end times.
	Horizon uint64 `json:"floor"`
	// FillsLogGap is set if this incremental backup makes up for a part of the node's log that was not archived.
	// The missing part begins at Header.GapFrom.
	FillsLogGap bool `json:"bridges,omitempty"`
}

// An UploadPart describes one of the objects into which a large upload is split. The object holds the pages for the token
// range [Lo, Hi], followed by their index. Bytes and IndexBytes are the sizes of these two sections.
type UploadPart struct {
	Lo         uint64 `json:"lo"`
	Hi         uint64 `json:"hi"`
	Bytes      int    `json:"bytes"`
	IndexBytes int    `json:"index_bytes"`
}

// IsFromLegacyVersion reports whether a log segment was written by version 0.4.0. That version could leave writes
// out of the archive when its upload buffer overflowed.
func (h *Header) IsFromLegacyVersion() bool { return h.RunID == 0 }

// ClusterIDOf returns the ID of the epoch's cluster, formatted as in object names.
func ClusterIDOf(e *topology.Epoch) string { return fmt.Sprintf("%x", e.Cluster) }

// LastOwnershipChangeEpoch returns the number of the epoch in which a partition last changed owners. That is e
// itself or an earlier epoch. The archive uses the number to identify an assignment of partitions to nodes.
func LastOwnershipChangeEpoch(e *topology.Epoch) (number uint64) {
	for p := range e.Ring.Partitions() {
		number = max(number, e.Ring.Changed(p))
	}
	return number
}

// AddPartition adds the partition to h.Extents. Partitions must be added in ascending order.
func (h *Header) AddPartition(partition int, horizon uint64, fillsLogGap bool) {
	if n := len(h.Extents) - 1; n >= 0 && h.Extents[n] == (PartitionRange{h.Extents[n].First, partition - 1, horizon, fillsLogGap}) {
		h.Extents[n].Last = partition
		return
	}
	h.Extents = append(h.Extents, PartitionRange{partition, partition, horizon, fillsLogGap})
}

// rangeContainingPartition returns the range in h.Extents that contains the partition, or nil.
func (h *Header) rangeContainingPartition(partition int) *PartitionRange {
	i := sort.Search(len(h.Extents), func(i int) bool { return h.Extents[i].Last >= partition })
	if i == len(h.Extents) || h.Extents[i].First > partition {
		return nil
	}
	return &h.Extents[i]
}

// ReadHeader fetches and decodes the header of an upload.
func (r *BucketClient) ReadHeader(ctx context.Context, n Name) (*Upload, error) {
	b, err := r.get(ctx, n, 0, preambleBytes+n.N)
	if err != nil {
		return nil, err
	}
	k, err := r.keys.findByPreamble(n, b[:preambleBytes])
	if err != nil {
		return nil, err
	}
	u := &Upload{Name: n, key: k, sealer: k.newSealer(n)}
	packed, opened := u.sealer.open(nil, b[preambleBytes:], []byte(n.String()))
	text, unpacked := decompress(nil, packed, maxHeaderBytes)
	decoded := u.decode(text)
	if !opened || !unpacked || !decoded {
		return nil, newBadObjectError(n, isDamaged)
	}
	return u, nil
}

// decode fills in the header, and reports whether it is valid.
func (u *Upload) decode(text []byte) (isValid bool) {
	err := json.Unmarshal(text, &u.Header)
	if err == nil && u.Kind == Placement {
		u.epoch, err = topology.DecodeEpoch(u.Topology)
		u.Topology = nil
	}
	if u.epoch != nil {
		_, err = ParseRestorePoint(u.epoch.Origin)
	}
	unreadable := func(p UploadPart) bool {
		return p.Bytes <= 0 || p.Bytes > maxObjectBytes || p.IndexBytes <= 0 || p.IndexBytes > maxHeaderBytes
	}
	return err == nil && !slices.ContainsFunc(u.Parts, unreadable) && (u.Kind != LogSegment || len(u.EpochMarkers) > 0)
}

// decompress decodes an S2 block, reusing the memory of dst. It fails if the result would exceed limit bytes.
func decompress(dst, packed []byte, limit int) ([]byte, bool) {
	if n, err := s2.DecodedLen(packed); err != nil || n > limit {
		return nil, false
	}
	plain, err := s2.Decode(dst[:cap(dst)], packed)
	return plain, err == nil
}

// An indexEntry locates the page with the tokens from lo to hi.
type indexEntry struct {
	lo, hi       uint64
	offset, size int
}

func (e indexEntry) appendTo(index []byte) []byte {
	index = binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(index, e.lo), e.hi)
	return binary.LittleEndian.AppendUint32(index, uint32(e.size))
}

func decodeIndex(index []byte) (entries []indexEntry, ok bool) {
	var last indexEntry
	for ; len(index) >= indexEntryBytes; index = index[indexEntryBytes:] {
		e := indexEntry{
			lo:     binary.LittleEndian.Uint64(index),
			hi:     binary.LittleEndian.Uint64(index[8:]),
			offset: last.offset + last.size,
			size:   int(binary.LittleEndian.Uint32(index[16:])),
		}
		if e.lo < last.hi || e.hi < e.lo || e.size <= 0 || e.size > maxPageBytes || e.offset > maxObjectBytes {
			return nil, false
		}
		entries = append(entries, e)
		last = e
	}
	return entries, len(index) == 0
}

// lastToken returns the highest token of the upload's pages. The last page is always stored with the header, so
// h.Index includes it.
func (h *Header) lastToken() uint64 {
	if len(h.Index) < indexEntryBytes {
		return 0
	}
	return binary.LittleEndian.Uint64(h.Index[len(h.Index)-indexEntryBytes+8:])
}
