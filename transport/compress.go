package transport

import (
	"fmt"
	"slices"
	"sync"

	"github.com/klauspost/compress/s2"
)

// Messages from minCompressed to maxCompressed bytes are compressed. Smaller ones gain nothing, and the upper
// limit bounds what a receiver has to allocate.
const minCompressed, maxCompressed = 256, 1 << 20

// A packing is the memory for one message in both its forms.
type packing struct{ plain, packed []byte }

var packings = sync.Pool{New: func() any { return new(packing) }}

// compress gives head+body as one message of kindCompressed, or as they are if that saves less than a sixteenth.
// The result is valid until p is used again.
func (p *packing) compress(head, body []byte) (_, _ []byte) {
	p.plain = append(append(p.plain[:0], head...), body...)
	p.packed = slices.Grow(p.packed[:0], 1+s2.MaxEncodedLen(len(p.plain)))
	block := s2.Encode(p.packed[1:cap(p.packed)], p.plain)
	if len(block) > len(p.plain)-len(p.plain)/16 {
		return head, body
	}
	return append(p.packed, kindCompressed), block
}

// expand is the reverse of compress.
func (p *packing) expand(msg []byte) (plain []byte, err error) {
	n, err := s2.DecodedLen(msg[1:])
	if err != nil || n == 0 || n > maxCompressed {
		return nil, fmt.Errorf("%w: a compressed message of %d bytes", ErrCorrupt, n)
	}
	p.plain, err = s2.Decode(p.plain[:cap(p.plain)], msg[1:])
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	return p.plain, nil
}

// receive hands a message to the handler, in its plain form.
func (c *streamConn) receive(msg []byte) error {
	if msg[0] != kindCompressed || !c.out.compresses.Load() {
		c.h.Receive(c, msg)
		return nil
	}
	p := packings.Get().(*packing)
	defer packings.Put(p)
	plain, err := p.expand(msg)
	if err == nil {
		c.h.Receive(c, plain)
	}
	return err
}
