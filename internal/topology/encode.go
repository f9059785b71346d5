package topology

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"example.com/kvstore/internal/base/wording"
	"example.com/kvstore/ring"
)

// epochMagics maps each epoch format to its magic prefix.
var epochMagics = [...]string{1: "kve1", 2: "kve2", 3: "kve3", 4: "kve4"}

const flagHasOrigin = 2

// maxEpochBytes limits an encoded epoch so that it fits in a message along with the other fields.
const maxEpochBytes = MaxMessageBytes - 4<<10

// AppendBinary appends the encoding of e. Equal epochs have equal encodings, and the error is always nil. The parts
// follow in this order, with sizes in bytes. [Epoch.Format] describes the four formats.
//
//	header:    "kve1" to "kve4", by format | cluster 16 | number 8 | prev 32 | sloppy 1
//	origin:    blob, only if the sloppy byte has the bit flagHasOrigin (format 4)
//	placement: name string | ring blob | per member: address string, UID 8
//	policy:    owners 8 | persistent 1 | replace after 8, in nanoseconds (format 4)
//	movable:   1 byte, set if the rebalancing state follows (formats 3 and 4)
//	state:     the rebalancing state (always in format 2, never in format 1)
//	checksum:  CRC32C of all preceding bytes
//
// The rebalancing state holds each member's [Standing], then the plan, and then each [Hold]:
//
//	standing: target zone string | target data centre string | target weight 8
//	          | joining 1 | leaving 1 | lost 1 | expelled 1 | count 1 | former UIDs, 8 each
//	          | in format 4: standby 1 | stop 8 | turn 1
//	plan:     goal N 1 | intent blob | moving 1 | if moving: since 8 | stamp 8 | ring blob
//	hold:     ID string | by 8
func (e *Epoch) AppendBinary(b []byte) ([]byte, error) {
	start := len(b)
	b = append(append(b, epochMagics[e.Format()]...), e.Cluster[:]...)
	b = binary.LittleEndian.AppendUint64(b, e.Number)
	b = append(b, e.Prev[:]...)
	b = appendFlag(b, e.Sloppy)
	if e.Origin != "" {
		b[len(b)-1] |= flagHasOrigin
		b = appendBlob(b, []byte(e.Origin))
	}
	b = appendRing(appendString(b, e.Name), e.Ring)
	for _, m := range e.Members {
		b = appendString(b, m.Addr)
		b = binary.LittleEndian.AppendUint64(b, m.UID)
	}
	if !e.HasOldFormat() {
		b = appendPolicy(b, e.Policy)
	}
	if e.Format() >= 3 {
		b = appendFlag(b, e.Movable())
	}
	if e.Movable() {
		b = e.appendRebalanceState(b)
	}
	return appendChecksum(b, start), nil
}

func appendRing(b []byte, r *ring.Ring) []byte {
	placement, _ := r.AppendBinary(nil)
	return appendBlob(b, placement)
}

func (e *Epoch) appendRebalanceState(b []byte) []byte {
	for _, s := range e.Standings {
		b = e.appendMemberState(b, s)
	}
	b = appendBlob(append(b, byte(e.GoalN)), e.Intent)
	b = appendFlag(b, e.Move != nil)
	if e.Move != nil {
		b = binary.LittleEndian.AppendUint64(b, e.Move.Since)
		b = binary.LittleEndian.AppendUint64(b, e.Move.Stamp)
		b = appendRing(b, e.Move.To)
	}
	for _, h := range e.Holds {
		b = binary.LittleEndian.AppendUint64(appendString(b, h.ID), h.By)
	}
	return b
}

func appendPolicy(b []byte, p Policy) []byte {
	b = appendFlag(binary.LittleEndian.AppendUint64(b, uint64(p.Owners)), p.Persistent)
	return binary.LittleEndian.AppendUint64(b, uint64(p.ReplaceAfter))
}

func (r *reader) policy() Policy {
	p := Policy{Owners: int(r.uint64()), Persistent: r.flag(), ReplaceAfter: time.Duration(r.uint64())}
	r.bad = r.bad || p.Owners < 0 || p.ReplaceAfter < 0
	return p
}

func (e *Epoch) appendMemberState(b []byte, s Standing) []byte {
	b = appendString(appendString(b, s.Goal.Zone), s.Goal.DataCenter)
	b = binary.LittleEndian.AppendUint64(b, math.Float64bits(s.Goal.Weight))
	for _, f := range []bool{s.Joining, s.Leaving, s.Lost, s.Expelled} {
		b = appendFlag(b, f)
	}
	b = append(b, byte(len(s.Former)))
	for _, uid := range s.Former {
		b = binary.LittleEndian.AppendUint64(b, uid)
	}
	if !e.HasOldFormat() {
		b = appendFlag(binary.LittleEndian.AppendUint64(appendFlag(b, s.Standby), s.Stop), s.Turn)
	}
	return b
}

func (r *reader) readMemberState(id string, hasStandbyFields bool) Standing {
	s := Standing{Goal: ring.Node{ID: id, Zone: r.string(), DataCenter: r.string(), Weight: math.Float64frombits(r.uint64())},
		Joining: r.flag(), Leaving: r.flag(), Lost: r.flag(), Expelled: r.flag()}
	for n := r.byte(); n > 0 && !r.bad; n-- {
		s.Former = append(s.Former, r.uint64())
	}
	if hasStandbyFields {
		s.Standby = r.flag()
		s.Stop = r.uint64()
		s.Turn = r.flag()
	}
	return s
}

// encodedEpochFormat returns the format of an encoded epoch according to its magic prefix, or 1 if the prefix is unknown.
func encodedEpochFormat(encoded []byte) int {
	for format := len(epochMagics) - 1; format > 1; format-- {
		if bytes.HasPrefix(encoded, []byte(epochMagics[format])) {
			return format
		}
	}
	return 1
}

// DecodeEpoch decodes b, which must contain exactly one epoch. It does not retain b.
func DecodeEpoch(b []byte) (*Epoch, error) {
	format := encodedEpochFormat(b)
	r, err := verifyMagicAndChecksum(b, epochMagics[format])
	if err != nil {
		return nil, err
	}
	e := &Epoch{}
	if format < CurrentFormat {
		e.oldFormat = format
	}
	copy(e.Cluster[:], r.bytes(16))
	e.Number = r.uint64()
	copy(e.Prev[:], r.bytes(32))
	flags := r.byte()
	if !e.HasOldFormat() && flags&flagHasOrigin != 0 {
		e.Origin = string(r.blob())
		flags = flags &^ flagHasOrigin
		r.bad = r.bad || e.Origin == ""
	}
	r.bad = r.bad || flags > 1
	e.Sloppy = flags == 1
	e.Name = r.string()
	if e.Ring, err = ring.Decode(r.blob()); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	for _, n := range e.Ring.Nodes() {
		m := Member{Node: n, Addr: r.string(), UID: r.uint64()}
		if r.bad || m.UID == 0 {
			return nil, fmt.Errorf("%w: member %q is truncated", ErrCorrupt, n.ID)
		}
		e.Members = append(e.Members, m)
	}
	if !e.HasOldFormat() {
		e.Policy = r.policy()
	}
	if format == 2 || (format >= 3 && r.flag()) {
		if err := e.decodeRebalanceState(r); err != nil {
			return nil, fmt.Errorf("%w: %w", ErrCorrupt, err)
		}
	}
	first := e.Number == 1
	if r.bad || len(r.rest) > 0 || e.Cluster == [16]byte{} || e.Ring.Epoch() != e.Number || first != (e.Prev == [32]byte{}) {
		return nil, fmt.Errorf("%w: an epoch with invalid fields", ErrCorrupt)
	}
	return e, nil
}

func (e *Epoch) decodeRebalanceState(r *reader) (err error) {
	for _, m := range e.Members {
		e.Standings = append(e.Standings, r.readMemberState(m.ID, !e.HasOldFormat()))
	}
	e.GoalN = int(r.byte())
	e.Intent = append([]byte(nil), r.blob()...)
	if r.flag() {
		e.Move = &Move{Since: r.uint64(), Stamp: r.uint64()}
		if e.Move.To, err = ring.Decode(r.blob()); err != nil {
			return err
		}
	}
	for len(r.rest) > 0 && len(e.Holds) <= MaxJoiners {
		e.Holds = append(e.Holds, Hold{r.string(), r.uint64()})
	}
	return e.validate()
}

// validate returns an error if the epoch exceeds a limit or is inconsistent. The per-member states (e.Standings)
// must be set.
func (e *Epoch) validate() error {
	switch sameID := func(a, b ring.Node) bool { return a.ID == b.ID }; {
	case e.Voters() == 0:
		return errors.New("topology: no member with a vote would be left")
	case len(e.Holds) > MaxJoiners:
		return fmt.Errorf("topology: more than %d nodes would be waiting to join; add fewer at a time", MaxJoiners)
	case len(e.Intent) > MaxIntentBytes:
		return fmt.Errorf("topology: an intent is limited to %d bytes", MaxIntentBytes)
	case e.Move == nil:
		return nil
	case e.Move.Since == 0, e.Move.Since > e.Number, e.Move.To.Epoch() != e.Number, e.Move.To.Partitions() != e.Ring.Partitions(),
		!slices.EqualFunc(e.Ring.Nodes(), e.Move.To.Nodes(), sameID):
		return errors.New("topology: a move that does not fit its epoch")
	}
	for p := range e.Ring.Partitions() {
		if n := len(e.Holders(p)); n > ring.MaxOwners {
			return wording.Errorf("topology: a partition would have %d old and new owners, at most %d are supported; "+
				"change fewer members at a time, or lower {N|--replicas} first", n, ring.MaxOwners)
		}
	}
	return nil
}
