package merkle

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
)

// A Difference is a record that only one side has. If the two sides have different versions of a record, each
// version is reported as a Difference.
type Difference struct {
	Token uint64
	// Short is the record's salted digest, which distinguishes it from other records with the same token.
	Short uint64
	// Here is true if only the requester has the record, and false if only the peer has it.
	Here bool
}

// A Diff is the requester's state in a comparison of two trees of the same shape. It requests successively smaller
// parts of the peer's tree.
//
//	NewDiff ──> children of differing nodes, level by level ──> records of the leaves ──> done
//	   │ roots equal                                               │   ^
//	   └──────────────────────────> done            oversized leaf └───┘ slices
//
// Send the output of Request to the peer, pass the result of its [Tree.Answer] to Step, and repeat until Done. The
// same replies always lead to the same requests. A Diff is not safe for concurrent use.
type Diff struct {
	tree *Tree
	salt Salt
	read Reader

	// level is the tree level that is being compared. The root is at level 0.
	level int
	// todo lists the differing nodes that have not been examined yet, in ascending order.
	todo []uint32
	// next collects the differing nodes of the next level.
	next []uint32
	// splitLeaves is a stack of the leaves that have too many records for one reply and are compared in parts. A
	// part that is still too large is split again and pushed on top.
	splitLeaves []subdividedLeaf

	// pending is the request that awaits a reply, or the zero value if there is none.
	pending      diffRequest
	ranges       []Range
	contradicted []Range
}

// A subdividedLeaf is a Merkle leaf with too many records to list in one reply. Its records are divided into parts by
// their digests, and compared part by part.
type subdividedLeaf struct {
	leaf uint32
	// span limits the comparison to the leaf's records whose salted digests are in this range. Each part of the
	// leaf covers one subrange.
	span Range
	// indexes lists the parts of the leaf that differ between the two replicas.
	indexes []uint32
}

// NewDiff starts comparing t with a peer's tree of the same shape. The Reader lists the local records of differing
// leaves. If it is nil, the comparison ends once those leaves are known.
func NewDiff(t *Tree, peerRoot Digest, salt Salt, read Reader) *Diff {
	d := &Diff{tree: t, salt: salt, read: read}
	if t.Root() != peerRoot {
		d.todo = []uint32{0}
		d.startLevel(0)
	}
	return d
}

// startLevel advances the comparison to a tree level. At the leaf level, it records the token ranges that differ.
func (d *Diff) startLevel(level int) {
	d.level = level
	if level < int(d.tree.shape.Depth) {
		return
	}
	for _, i := range d.todo {
		leaf := d.tree.shape.leafRange(i)
		if n := len(d.ranges); n > 0 && d.ranges[n-1].Hi+1 == leaf.Lo {
			d.ranges[n-1].Hi = leaf.Hi
			continue
		}
		d.ranges = append(d.ranges, leaf)
	}
	if d.read == nil {
		d.todo = nil
	}
}

// Done reports whether all differences have been found.
func (d *Diff) Done() bool { return len(d.todo) == 0 && len(d.splitLeaves) == 0 }

// Request appends the next request, at most [MaxRequestBytes] long, to dst. It appends nothing if the comparison is
// done. Until Step is called, it produces the same request each time.
func (d *Diff) Request(dst []byte) []byte {
	if d.Done() {
		return dst
	}
	d.pending = diffRequest{shape: d.tree.shape, salt: d.salt, level: d.level, indexes: d.todo}
	if n := len(d.splitLeaves); n > 0 {
		c := &d.splitLeaves[n-1]
		d.pending.level = sliceLevel
		d.pending.leaf = c.leaf
		d.pending.span = c.span
		d.pending.indexes = c.indexes
	}
	d.pending.indexes = d.pending.indexes[:min(len(d.pending.indexes), MaxItems)]
	return d.pending.append(dst)
}

// Step processes the reply to the last request and calls onDifference for each difference, in an unspecified but
// deterministic order. onDifference may be nil if the Diff has no Reader. Step does not retain peerReply.
//
// After an error from the Reader or [ErrMalformed], the comparison cannot continue, but the differences already
// reported are valid.
func (d *Diff) Step(peerReply []byte, onDifference func(Difference)) error {
	asked := d.pending
	d.pending = diffRequest{}
	switch {
	case len(asked.indexes) == 0:
		return errors.New("merkle: a reply that was not asked for: call Request before Step")
	case asked.level == sliceLevel:
		return d.handleLeafPartsReply(&asked, peerReply, onDifference)
	case asked.level == int(asked.shape.Depth):
		return d.handleLeavesReply(&asked, peerReply, onDifference)
	}
	return d.handleNodesReply(&asked, peerReply)
}

func (d *Diff) handleNodesReply(asked *diffRequest, reply []byte) error {
	if want := len(asked.indexes) * Fanout * shortBytes; len(reply) != want {
		return fmt.Errorf("%w: reply of %d bytes where %d nodes have %d", ErrMalformed, len(reply), len(asked.indexes), want)
	}
	for _, i := range asked.indexes {
		known := len(d.next)
		for k, child := range d.tree.children(d.level, i) {
			if binary.BigEndian.Uint64(reply[k*shortBytes:]) != d.salt.Short(child) {
				d.next = append(d.next, i*Fanout+uint32(k))
			}
		}
		if len(d.next) == known {
			d.contradicted = append(d.contradicted, d.tree.shape.nodeRange(d.level, i))
		}
		reply = reply[Fanout*shortBytes:]
	}
	d.todo = d.todo[len(asked.indexes):]
	if len(d.todo) == 0 {
		d.todo = d.next
		d.next = nil
		d.startLevel(d.level + 1)
	}
	return nil
}

func (d *Diff) handleLeavesReply(asked *diffRequest, reply []byte, found func(Difference)) error {
	for k, i := range asked.indexes {
		if len(reply) == 0 && k > 0 {
			return nil // The next request asks for the remaining leaves.
		}
		s := selectWholeLeaf(d.tree.shape.leafRange(i), d.salt)
		entries, parts, rest, err := decodeLeafContents(reply, &s)
		if err != nil {
			return err
		}
		if err := d.compareLeafContents(i, &s, entries, parts, found); err != nil {
			return err
		}
		d.todo = d.todo[1:]
		reply = rest
	}
	return rejectTrailingBytes(reply)
}

func (d *Diff) handleLeafPartsReply(asked *diffRequest, reply []byte, found func(Difference)) error {
	answered, n := binary.Uvarint(reply)
	if n <= 0 || answered == 0 || answered > uint64(len(asked.indexes)) {
		return fmt.Errorf("%w: %d slices answered of %d", ErrMalformed, answered, len(asked.indexes))
	}
	s := leafRecordSubset{leaf: d.tree.shape.leafRange(asked.leaf), salt: d.salt, span: asked.span, indexes: asked.indexes[:answered]}
	entries, parts, rest, err := decodeLeafContents(reply[n:], &s)
	if err != nil {
		return err
	}
	if err := rejectTrailingBytes(rest); err != nil {
		return err
	}
	if parts != nil && (answered > 1 || s.saltedDigestRange().Lo == s.saltedDigestRange().Hi) {
		return fmt.Errorf("%w: slices of slices %v of %x to %x", ErrMalformed, s.indexes, s.span.Lo, s.span.Hi)
	}
	top := &d.splitLeaves[len(d.splitLeaves)-1]
	top.indexes = top.indexes[answered:]
	if len(top.indexes) == 0 {
		d.splitLeaves = d.splitLeaves[:len(d.splitLeaves)-1]
	}
	return d.compareLeafContents(asked.leaf, &s, entries, parts, found)
}

func rejectTrailingBytes(reply []byte) error {
	if len(reply) > 0 {
		return fmt.Errorf("%w: %d bytes after the reply", ErrMalformed, len(reply))
	}
	return nil
}

// compareLeafContents compares the selected local records with the peer's reply for a leaf. The reply lists either
// the records or, for an oversized leaf, one digest per part.
func (d *Diff) compareLeafContents(leaf uint32, s *leafRecordSubset, theirs []recordFingerprint, theirParts []uint64, found func(Difference)) error {
	var differ bool
	var err error
	if theirParts != nil {
		differ, err = d.compareLeafParts(leaf, s, theirParts)
	} else {
		differ, err = d.compareRecords(s, theirs, found)
	}
	if err == nil && !differ {
		d.contradicted = append(d.contradicted, s.leaf)
	}
	return err
}

func (d *Diff) compareLeafParts(leaf uint32, s *leafRecordSubset, peerPartDigests []uint64) (differ bool, err error) {
	mine := newSplitLeafDigests(s.saltedDigestRange())
	if err := s.scanRecords(d.read, mine.add); err != nil {
		return false, err
	}
	c := subdividedLeaf{leaf: leaf, span: mine.span}
	for i, chain := range mine.chains {
		if peerPartDigests[i] != 0 && uint64(i) >= leafPartCount(mine.span) {
			return false, fmt.Errorf("%w: slice %d of shorts %x to %x", ErrMalformed, i, mine.span.Lo, mine.span.Hi)
		}
		if d.salt.Short(chain) != peerPartDigests[i] {
			c.indexes = append(c.indexes, uint32(i))
		}
	}
	if len(c.indexes) == 0 {
		return false, nil
	}
	d.splitLeaves = append(d.splitLeaves, c)
	return true, nil
}

// compareRecords reports each record that only one side has. It sorts the peer's records in place and streams the
// local records, so its memory use depends only on len(theirs).
func (d *Diff) compareRecords(s *leafRecordSubset, theirs []recordFingerprint, found func(Difference)) (differ bool, err error) {
	slices.SortFunc(theirs, recordFingerprint.compare)
	matched := make([]bool, len(theirs))
	err = s.scanRecords(d.read, func(e recordFingerprint, _ Digest) {
		if i, ok := slices.BinarySearchFunc(theirs, e, recordFingerprint.compare); ok {
			matched[i] = true
			return
		}
		differ = true
		found(Difference{e.token, e.saltedDigest, true})
	})
	if err != nil {
		return false, err
	}
	for i, e := range theirs {
		if !matched[i] {
			differ = true
			found(Difference{e.token, e.saltedDigest, false})
		}
	}
	return differ, nil
}

func (e recordFingerprint) compare(f recordFingerprint) int {
	return cmp.Or(cmp.Compare(e.token, f.token), cmp.Compare(e.saltedDigest, f.saltedDigest))
}

var (
	// ErrMalformed is returned for an invalid message or encoded tree. Abandon the comparison or rebuild the tree.
	ErrMalformed = errors.New("merkle: malformed bytes")

	// ErrShape is returned for a request about a tree of a different shape. Agree on a shape and rebuild both
	// trees.
	ErrShape = errors.New("merkle: the two trees differ in shape")
)
