package transport

import "encoding/binary"

// A Preview is a call that is about to be handled. Its checksum has not been verified, so
// nothing but speed may depend on it.
type Preview struct {
	Op   uint8
	Body []byte
}

// previewFrames is how many frames a reader looks ahead.
const previewFrames = 32

// preview shows the calls in the first frames of b, if there are several.
func (in *inbound) preview(b []byte) {
	if in.m.cfg.Preview == nil {
		return
	}
	in.coming = in.coming[:0]
	for i := 0; i < previewFrames && len(b) > frameHeader; i++ {
		n := binary.LittleEndian.Uint32(b)
		if b = b[frameHeader:]; uint64(n) > uint64(len(b)) {
			break
		}
		if m, err := decodeMessage(b[:n]); err == nil && m.kind == kindCall {
			in.coming = append(in.coming, Preview{m.op, m.body})
		}
		b = b[n:]
	}
	if len(in.coming) > 1 {
		in.m.cfg.Preview(in.coming)
	}
}
