package crdt

import (
	"encoding/binary"
	"fmt"
	"slices"

	"example.com/kvstore/vclock"
)

// A reader decodes a state or mutation. It keeps its first error, and later reads return meaningless values, so
// callers check err once at the end.
//
// Invariant: off <= len(b), and readCount never returns more items than the remaining bytes could hold (invariant I9).
type reader struct {
	b      []byte
	off    int
	err    error
	actors []actorDotStats
	// sharesActors is set if actors belongs to a validated map, and must not be modified.
	sharesActors bool
	// copied is the whole input as a string, made on first use. Decoded strings are substrings of it, which saves
	// an allocation for each.
	copied string
}

// An actorDotStats describes one actor (writer) listed in the header of an encoded state. It counts the actor's
// mutation IDs (dots) as they are decoded, so that the header can be validated.
type actorDotStats struct {
	id   uint64
	dots int
	// newest is the highest timestamp among the actor's dots.
	newest uint64
}

func (a *actorDotStats) recordDot(stamp uint64) {
	a.dots++
	a.newest = max(a.newest, stamp)
}

func (r *reader) recordDot(a *actorDotStats, stamp uint64) {
	if !r.sharesActors {
		a.recordDot(stamp)
	}
}

// readHeader reads a state's magic prefix, kind, causal context and actor list.
func (r *reader) readHeader() (kind Kind, context vclock.History) {
	if !Encoded(r.b) {
		r.err = fmt.Errorf("%w: missing magic prefix", ErrMalformed)
		return 0, context
	}
	r.off = len(magic)
	if f := r.byte(); f != format {
		r.fail("unknown format")
	}
	kind = Kind(r.byte())
	if kind != CounterKind && kind != SetKind && kind != MapKind {
		r.fail("unknown kind")
	}
	if b := r.bytes(); r.err == nil {
		var err error
		if context, err = vclock.DecodeHistory(b); err != nil {
			r.fail(err.Error())
		}
	}
	r.readActors()
	return kind, context
}

// validateHeaderActors validates the header's list of actors (writers) against the decoded content. Each actor must have
// written some item, and the causal context must include the actor's newest write.
func (r *reader) validateHeaderActors(context vclock.History) {
	for _, a := range r.actors {
		switch {
		case a.dots == 0:
			r.fail("an actor without a dot")
		case !context.Contains(vclock.Dot{Stamp: a.newest, Actor: a.id}):
			r.fail("a dot that the context does not contain")
		}
	}
}

func (r *reader) readContent(k Kind) (s stateContent) {
	switch k {
	case CounterKind:
		n := r.readCount(minDotBytes + 1)
		s.counter.totals = make([]actorIncrementSum, 0, n)
		for range n {
			s.counter.totals = append(s.counter.totals, actorIncrementSum{r.readDot(), r.varint()})
		}
		n = r.readCount(minRequestBytes)
		s.counter.requests = make([]incrementWithID, 0, n)
		for range n {
			d, delta, id := r.readIncrementWithID()
			s.counter.requests = append(s.counter.requests, incrementWithID{d, r.lastReadBytesAsString(len(id)), delta})
		}
		checkDotOrder(r, s.counter.totals)
		checkDotOrder(r, s.counter.requests)
	case SetKind:
		s.set = r.readSet()
	case RegisterKind:
		n := r.readCount(minDotBytes + 1)
		s.register = make(register, 0, n)
		for range n {
			s.register = append(s.register, registerValue{r.readDot(), r.bytes()})
		}
	case MapKind:
		s.fields = r.validateAndIndexFields()
	}
	return s
}

// readIncrementWithID reads one of the increments that a counter remembers in order to detect retries. The returned id
// aliases the input.
func (r *reader) readIncrementWithID() (d vclock.Dot, delta int64, id []byte) {
	// Fast path for the common case that each varint is one byte long. A counter may remember many increments, and
	// decoding them is then its main cost.
	const idAt = minDotBytes + 2
	if b := r.b[r.off:]; len(b) > idAt && int(b[0]) < min(len(r.actors), 0x80) && b[minDotBytes] < 0x80 {
		if size := int(b[idAt-1]); 0 < size && size <= min(MaxRequestBytes, len(b)-idAt) {
			a := &r.actors[b[0]]
			stamp := binary.BigEndian.Uint64(b[1:])
			r.recordDot(a, stamp)
			r.off += idAt + size
			return vclock.Dot{Stamp: stamp, Actor: a.id}, zigzagDecode(uint64(b[minDotBytes])), b[idAt : idAt+size]
		}
	}
	d = r.readDot()
	delta = r.varint()
	id = r.bytes()
	if len(id) == 0 || len(id) > MaxRequestBytes {
		r.fail("a bad request id")
	}
	return d, delta, id
}

// validateRequests validates the next n increments that a counter remembers.
func (r *reader) validateRequests(n int) {
	var previous vclock.Dot
	for i := range n {
		d, _, _ := r.readIncrementWithID()
		if i > 0 && !previous.Less(d) {
			r.fail("dots out of order")
		}
		previous = d
	}
}

func (r *reader) readSet() set {
	n, starts := r.validateAndIndexElements()
	if r.err != nil || n == 0 {
		return set{}
	}
	s := make(set, n)
	// Most set elements have a single dot, so allocate the first dots of all elements together.
	firstDots := make([]elementDot, len(s))
	r.off = starts[0]
	for i := range s {
		s[i] = element{r.readString(), firstDots[i : i : i+1]}
		for range r.uvarint() {
			s[i].dots = append(s[i].dots, elementDot(r.readDot()))
		}
	}
	return s
}

// elementsPerRun is the number of set elements per entry of the sparse index.
const elementsPerRun = 16

// validateAndIndexElements validates the elements of a set. It returns their number and the offset of each run of
// elementsPerRun elements.
func (r *reader) validateAndIndexElements() (n int, starts []int) {
	n = r.readCount(1 + 1 + minDotBytes)
	starts = make([]int, 0, 1+n/elementsPerRun)
	var last []byte
	for done := 0; done < n && r.err == nil; done += elementsPerRun {
		starts = append(starts, r.off)
		last = r.validateNextElements(min(n-done, elementsPerRun), last)
	}
	return n, starts
}

// validateNextElements validates the next n set elements and returns the name of the last. The elements must sort
// after the name previous, which is nil at the start of the set.
func (r *reader) validateNextElements(n int, previous []byte) (last []byte) {
	for {
		n, previous = r.validateElementsFast(n, previous)
		if n == 0 {
			return previous
		}
		name := r.validateElement()
		if previous != nil && !bytesLess(previous, name) {
			r.fail("elements out of order")
		}
		n = n - 1
		previous = name
	}
}

// validateElementsFast is the fast path for validating up to n set elements, which is the main cost of parsing a
// large set. It stops at the first element that is invalid, has several dots, or contains a multi-byte varint. It
// returns the number of elements left and the last valid name.
func (r *reader) validateElementsFast(n int, previous []byte) (left int, last []byte) {
	if r.sharesActors {
		// A private copy saves the loop from testing sharesActors for each element.
		r.actors = slices.Clone(r.actors)
		r.sharesActors = false
	}
	b := r.b[r.off:]
	actors := r.actors[:min(len(r.actors), 0x80)]
	for ; n > 0 && len(b) > 0; n-- {
		size := int(b[0])
		end := 1 + size + 1 + minDotBytes
		if size >= 0x80 || len(b) < end {
			break
		}
		name := b[1 : 1+size]
		rest := (*[1 + minDotBytes]byte)(b[1+size : end])
		if rest[0] != 1 || int(rest[1]) >= len(actors) || !bytesLess(previous, name) {
			break
		}
		actors[rest[1]].recordDot(binary.BigEndian.Uint64(rest[2:]))
		b = b[end:]
		previous = name
	}
	r.off = len(r.b) - len(b)
	return n, previous
}

// bytesLess reports whether a sorts before b. For short names it is faster than bytes.Compare.
func bytesLess(a, b []byte) bool {
	for len(a) >= 8 && len(b) >= 8 {
		if x, y := binary.BigEndian.Uint64(a), binary.BigEndian.Uint64(b); x != y {
			return x < y
		}
		a = a[8:]
		b = b[8:]
	}
	return string(a) < string(b)
}

// validateElement validates one set element and returns its name.
func (r *reader) validateElement() (name []byte) {
	name = r.bytes()
	if len(name) > MaxNameBytes {
		r.fail("a name that is too long")
	}
	dots := r.readCount(minDotBytes)
	if dots == 0 {
		r.fail("an element without a dot")
	}
	var previous vclock.Dot
	for i := range dots {
		d := r.readDot()
		if i > 0 && !previous.Less(d) {
			r.fail("dots out of order")
		}
		previous = d
	}
	return name
}

// checkDotOrder records an error unless the items' dots are strictly ascending.
func checkDotOrder[T dottedItem[T]](r *reader, items []T) {
	for i := 1; i < len(items); i++ {
		if !items[i-1].itemDot().Less(items[i].itemDot()) {
			r.fail("dots out of order")
		}
	}
}

func (r *reader) readActors() {
	r.actors = make([]actorDotStats, r.readCount(8))
	for i := range r.actors {
		// readCount has checked that enough bytes remain.
		r.actors[i].id = binary.BigEndian.Uint64(r.take(8))
		if i > 0 && r.actors[i].id <= r.actors[i-1].id {
			r.fail("actors out of order")
			return
		}
	}
}

func (r *reader) readDot() vclock.Dot {
	i := r.uvarint()
	switch {
	case len(r.b)-r.off < 8:
		r.fail("truncated")
	case i >= uint64(len(r.actors)):
		r.fail("an unknown actor")
	}
	if r.err != nil {
		return vclock.Dot{}
	}
	stamp := binary.BigEndian.Uint64(r.b[r.off:])
	r.off += 8
	r.recordDot(&r.actors[i], stamp)
	return vclock.Dot{Stamp: stamp, Actor: r.actors[i].id}
}

// bytes reads a length-prefixed byte string. The result aliases the input.
func (r *reader) bytes() []byte {
	n := r.uvarint()
	if n > uint64(len(r.b)-r.off) {
		r.fail("truncated")
		return nil
	}
	start := r.off
	r.off += int(n)
	return r.b[start:r.off:r.off]
}

func (r *reader) readString() string { return r.lastReadBytesAsString(len(r.bytes())) }

// lastReadBytesAsString returns the last n bytes read as a string.
func (r *reader) lastReadBytesAsString(n int) string {
	if n == 0 {
		return ""
	}
	if r.copied == "" {
		r.copied = string(r.b)
	}
	return r.copied[r.off-n : r.off]
}

func (r *reader) byte() byte {
	if b := r.take(1); r.err == nil {
		return b[0]
	}
	return 0
}

// readCount reads the length of a list, and checks that the input can hold that many items of minItemBytes each.
func (r *reader) readCount(minItemBytes int) int {
	n := r.uvarint()
	left := uint64(len(r.b) - r.off)
	if n > left || n*uint64(minItemBytes) > left { // The first test keeps the product from overflowing.
		r.fail("truncated")
	}
	if r.err != nil {
		return 0
	}
	return int(n)
}

func (r *reader) uvarint() uint64 {
	if r.err != nil {
		return 0
	}
	if r.off < len(r.b) && r.b[r.off] < 0x80 { // Most numbers have one byte.
		r.off++
		return uint64(r.b[r.off-1])
	}
	v, n := binary.Uvarint(r.b[r.off:])
	if n <= 0 || (n > 1 && r.b[r.off+n-1] == 0) {
		r.fail("a bad number")
		return 0
	}
	r.off += n
	return v
}

func (r *reader) varint() int64 { return zigzagDecode(r.uvarint()) }

// zigzagDecode undoes the zigzag encoding of a varint.
func zigzagDecode(u uint64) int64 { return int64(u>>1) ^ -int64(u&1) }

// take returns the next n bytes.
func (r *reader) take(n int) []byte {
	if r.err != nil {
		return nil
	}
	if n > len(r.b)-r.off {
		r.fail("truncated")
		return nil
	}
	b := r.b[r.off : r.off+n : r.off+n]
	r.off += n
	return b
}

// checkFullyDecoded returns the first error. Trailing bytes are an error.
func (r *reader) checkFullyDecoded() error {
	if r.err == nil && r.off != len(r.b) {
		r.fail("trailing bytes")
	}
	return r.err
}

func (r *reader) fail(problem string) {
	if r.err == nil {
		r.err = fmt.Errorf("%w: %s at byte %d of %d", ErrMalformed, problem, r.off, len(r.b))
	}
}
