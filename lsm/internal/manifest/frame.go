package manifest

import (
	"encoding/binary"
	"fmt"

	"example.com/kvstore/lsm/internal/base"
)

// A frame is
//
//	length u32 | previous u32 | checksum u32 | payload
//
// The checksum covers the other fields and the frame's offset. The previous field is the checksum of the preceding
// frame, or of the header for the first frame. Each frame can be verified on its own. That distinguishes a torn
// write, which no valid frame follows, from corruption.
//
// Each frame is followed by a sync marker, an empty frame whose previous field is that frame's checksum. The marker
// is written after the frame is synced and proves that the frame was complete, so corruption of the last edit is
// not mistaken for a torn write. A missing or torn marker proves nothing.
const (
	frameHeadBytes = 12
	maxEditBytes   = 64 << 20
)

// SyncMarkerBytes is the size of the marker written after each synced frame. It is the only data that an edit
// leaves unsynced.
const SyncMarkerBytes = frameHeadBytes

// A framePosition identifies where the next frame of a manifest is appended.
type framePosition struct {
	generation uint64
	end        int64  // offset after the last valid frame and its sync marker
	last       uint32 // checksum of the last valid frame
}

// afterFrame returns the position that follows a frame written at p with the given payload and checksum.
func (p framePosition) afterFrame(payload []byte, sum uint32) framePosition {
	return framePosition{p.generation, p.end + int64(frameHeadBytes+len(payload)+SyncMarkerBytes), sum}
}

// syncMarker returns the marker that proves that the last frame was synced, and the marker's file offset. The
// marker ends at p.
func (p framePosition) syncMarker() (marker []byte, off int64) {
	p.end -= SyncMarkerBytes
	return appendFrame(nil, p, nil), p.end
}

// frameChecksum returns the checksum stored in a frame.
func frameChecksum(frame []byte) uint32 { return binary.LittleEndian.Uint32(frame[8:]) }

// appendFrame appends a frame for payload to dst. The frame is valid only at the given position.
func appendFrame(dst []byte, at framePosition, payload []byte) []byte {
	start := len(dst)
	dst = binary.LittleEndian.AppendUint32(dst, uint32(len(payload)))
	dst = binary.LittleEndian.AppendUint32(dst, at.last)
	sum := base.ExtendChecksum(base.Checksum(at.generation, at.end, dst[start:]), payload)
	dst = binary.LittleEndian.AppendUint32(dst, sum)
	return append(dst, payload...)
}

// frameAt decodes the frame at b[off:] and reports whether it is valid.
func frameAt(b []byte, generation uint64, off int) (payload []byte, previous, sum uint32, ok bool) {
	head := b[off:]
	if len(head) < frameHeadBytes {
		return nil, 0, 0, false
	}
	n := binary.LittleEndian.Uint32(head)
	if uint64(n) > uint64(len(head)-frameHeadBytes) {
		return nil, 0, 0, false
	}
	payload = head[frameHeadBytes : frameHeadBytes+int(n)]
	previous = binary.LittleEndian.Uint32(head[4:])
	sum = frameChecksum(head)
	return payload, previous, sum, base.ExtendChecksum(base.Checksum(generation, int64(off), head[:8]), payload) == sum
}

// decode decodes a whole manifest. Any bytes after the returned position are a torn write.
func decode(b []byte) (*stateBuilder, framePosition, error) {
	return decodeManifestOrCheckpoint(b, base.ManifestMagic, base.ManifestName)
}

func decodeManifestOrCheckpoint(b []byte, magic base.Magic, name string) (*stateBuilder, framePosition, error) {
	h, err := base.DecodeHeader(b, magic, formatVersion, name)
	if err != nil {
		return nil, framePosition{}, err
	}
	var d *stateBuilder
	at := framePosition{h.Number, base.HeaderBytes, binary.LittleEndian.Uint32(b[base.HeaderBytes-4:])}
	corrupt := func(expected, found any) (*stateBuilder, framePosition, error) {
		return nil, framePosition{}, base.Corrupt(name, at.end, expected, found)
	}
	for d == nil || int(at.end) < len(b) {
		payload, previous, sum, ok := frameAt(b, at.generation, int(at.end))
		if !ok {
			if d == nil {
				return corrupt("the first frame", "none that verifies")
			}
			switch next, found, done := findValidFrame(b, at.generation, int(at.end)+1); {
			case found:
				return corrupt(fmt.Sprintf("a frame before the good one at %d", next), "none that verifies")
			case !done:
				return corrupt("a frame, or what a torn write leaves", "bytes that were made to look like frames")
			}
			return d, at, nil
		}
		if previous != at.last {
			return corrupt(fmt.Sprintf("a frame after %08x", at.last), fmt.Sprintf("one after %08x", previous))
		}
		if d, err = applyFrame(d, payload); err != nil {
			return corrupt("an edit of the state before", err)
		}
		if h.Version > firstVersion {
			d.RaisedVersion = h.Version
		}
		at = at.afterFrame(payload, sum)
	}
	return d, at, nil
}

// applyFrame applies the edit in payload to d. For the first frame, d is nil and a new builder is returned.
func applyFrame(d *stateBuilder, payload []byte) (*stateBuilder, error) {
	p, e, err := decodeEdit(payload)
	switch {
	case err != nil || len(payload) == 0:
		return nil, errEdit
	case (p != nil) != (d == nil):
		return nil, errEdit // Parameters must appear in the first frame and nowhere else.
	case p != nil:
		d = newStateBuilder(*p)
	}
	if err := d.validateEdit(e); err != nil {
		return nil, err
	}
	d.apply(e)
	return d, nil
}

// maxSearchBytes limits the total number of bytes that findValidFrame checksums. Only input crafted to look like
// frames reaches the limit.
const maxSearchBytes = 1 << 30

// findValidFrame searches for a valid frame at or after off. done is false if it gave up after maxSearchBytes.
func findValidFrame(b []byte, generation uint64, off int) (at int, found, done bool) {
	for budget := maxSearchBytes; off+frameHeadBytes <= len(b); off++ {
		payload, _, _, ok := frameAt(b, generation, off)
		if ok {
			return off, true, true
		}
		budget -= len(payload)
		if budget < 0 {
			return off, false, false
		}
	}
	return 0, false, true
}
