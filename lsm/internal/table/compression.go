package table

import (
	"github.com/klauspost/compress/s2"
	"github.com/klauspost/compress/zstd"
)

// Compression says how blocks are stored.
type Compression uint8

const (
	// S2 is the default.
	S2 Compression = iota
	// None makes reads cheaper by about 0.3 us and files larger.
	None
	// Zstd makes text and the like smaller than S2 does, reads dearer by about a
	// microsecond, and building several times slower.
	Zstd
)

// The compression byte of a stored block.
const (
	storedRaw  = 0
	storedS2   = 1
	storedZstd = 2
)

// maxZstdWindow is a power of two above maxBlockBytes: a block is one segment.
const maxZstdWindow = 128 << 20

// zstdDecoder is shared by all tables. It starts no goroutine, and keeps the memory of as many calls as
// run at once. It is not made at its first use: it has a channel, which would then belong to the
// bubble of a test in virtual time, and end the process in the next one.
var zstdDecoder = func() *zstd.Decoder {
	// What is decoded goes to memory of the declared size and no other.
	d, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(0), zstd.WithDecoderLowmem(true), zstd.WithDecodeAllCapLimit(true),
		zstd.WithDecoderMaxMemory(maxBlockBytes), zstd.WithDecoderMaxWindow(maxZstdWindow))
	if err != nil {
		panic(err) // the options are constants
	}
	return d
}()

func newZstdEncoder() *zstd.Encoder {
	// A single segment declares its size, however small.
	e, err := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithEncoderCRC(false), zstd.WithSingleSegment(true),
		zstd.WithWindowSize(largestBlockBytes), zstd.WithLowerEncoderMem(true))
	if err != nil {
		panic(err) // the options are constants
	}
	return e
}

// A compressor compresses the blocks of one table. The zero value is ready.
type compressor struct {
	memory []byte
	zstd   *zstd.Encoder // not shared, since it has a channel too
}

// compress gives what is stored of a block. That may be the content itself, and is valid until the
// next call.
func (p *compressor) compress(c Compression, content []byte) (stored []byte, kind byte) {
	stored = content
	kind = storedRaw
	switch c {
	case S2:
		if n := s2.MaxEncodedLen(len(content)); n > len(p.memory) {
			p.memory = make([]byte, n)
		}
		stored = s2.Encode(p.memory, content)
		kind = storedS2
	case Zstd:
		if p.zstd == nil {
			p.zstd = newZstdEncoder()
		}
		stored = p.zstd.EncodeAll(content, p.memory[:0])
		kind = storedZstd
		p.memory = stored[:cap(stored)]
	}
	if len(stored) > len(content)-len(content)/16 {
		return content, storedRaw
	}
	return stored, kind
}

// decompress undoes compress; what it gives may be stored itself or lie in memory.
// It allocates no more than a block may be large, whatever stored is. known is
// false for a kind of a newer version, ok is false for bytes that are none of
// their kind.
func decompress(stored []byte, kind byte, memory []byte) (content, next []byte, known, ok bool) {
	var size int
	var err error
	switch kind {
	case storedRaw:
		return stored, memory, true, true
	case storedS2:
		size, err = s2.DecodedLen(stored)
	case storedZstd:
		var h zstd.Header
		if err = h.Decode(stored); err == nil && (!h.HasFCS || h.FrameContentSize > maxBlockBytes) {
			return nil, memory, true, false
		}
		size = int(h.FrameContentSize)
	default:
		return nil, memory, false, false
	}
	if err != nil || size > maxBlockBytes {
		return nil, memory, true, false
	}
	memory = resize(memory, size)
	if kind == storedS2 {
		content, err = s2.Decode(memory, stored)
	} else {
		content, err = zstdDecoder.DecodeAll(stored, memory[:0:size])
	}
	return content, memory, true, err == nil && len(content) == size
}

// maxActors bounds the dictionary of a table. Actors beyond it are stored in
// the records themselves.
const maxActors = 1 << 16

// actorDictionary numbers the actors of a table in order of appearance.
type actorDictionary struct {
	actors []uint64
	byID   map[uint64]uint64
	recent [256]uint16 // numbers by the low byte of the actor; cheaper than the map
}

// index gives the number of an actor; false when the dictionary is full and
// does not have it.
func (d *actorDictionary) index(actor uint64) (uint64, bool) {
	guess := &d.recent[uint8(actor)]
	if i := uint64(*guess); i < uint64(len(d.actors)) && d.actors[i] == actor {
		return i, true
	}
	i, ok := d.byID[actor]
	switch {
	case ok:
		*guess = uint16(i)
		return i, true
	case len(d.actors) == maxActors:
		return 0, false
	case d.byID == nil:
		d.byID = make(map[uint64]uint64)
	}
	i = uint64(len(d.actors))
	d.actors = append(d.actors, actor)
	d.byID[actor] = i
	return i, true
}

// adoptNumbering reports whether the actors have their places in the list as numbers. It adds those that are new.
func (d *actorDictionary) adoptNumbering(actors []uint64) bool {
	for place, actor := range actors {
		if i, ok := d.index(actor); !ok || i != uint64(place) {
			return false
		}
	}
	return true
}
