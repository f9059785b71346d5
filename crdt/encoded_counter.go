package crdt

import (
	"bytes"
	"encoding/binary"
	"hash/maphash"

	"example.com/kvstore/vclock"
)

// An EncodedCounter is a counter that is changed in its encoding. Unlike a State it needs no memory for its
// request ids, and most of a change is one copy of the bytes. It has one total, and all its dots are of one actor.
type EncodedCounter struct {
	b       []byte
	context vclock.History
	actor   uint64
	total   int64
	// The requests take up the end of b, from the offset start on.
	requests, start int
}

// ParseCounter checks b as Decode does. It is not ok if that would fail, or if b is no counter of the
// form that an EncodedCounter has. The result refers to b, which must not change.
func ParseCounter(b []byte) (c EncodedCounter, ok bool) {
	r := reader{b: b}
	kind, context := r.readHeader()
	if kind != CounterKind || len(r.actors) != 1 || r.uvarint() != 1 {
		return EncodedCounter{}, false
	}
	c = EncodedCounter{b: b, context: context, actor: r.readDot().Actor}
	c.total = r.varint()
	c.requests = r.readCount(minRequestBytes)
	c.start = r.off
	var previous vclock.Dot
	for i := range c.requests {
		d, _, _ := r.readRequest()
		if i > 0 && !previous.Less(d) {
			r.fail("dots out of order")
		}
		previous = d
	}
	r.checkActors(context)
	if r.finish() != nil {
		return EncodedCounter{}, false
	}
	return c, true
}

// Context is what the counter has seen.
func (c EncodedCounter) Context() vclock.History { return c.context }

// See is like State.See.
func (c EncodedCounter) See(h vclock.History) EncodedCounter {
	c.context = c.context.Join(h)
	return c
}

// AppendApplied appends the encoding of what State.TakeOver would make of the counter to dst, and fails or panics as
// that would. The counter must be one that ParseCounter has given.
func (c EncodedCounter) AppendApplied(dst []byte, m Mutation, d vclock.Dot, ended func(vclock.Dot) bool) ([]byte, error) {
	if err := checkApply(CounterKind, c.context, &m, d); err != nil {
		return nil, err
	}
	if b, ok := c.applyWithoutDecoding(dst, m.Delta, m.Request, d); ok {
		return b, nil
	}
	return appendApplied(dst, c.b, c.context, m, d, ended)
}

// applyWithoutDecoding copies the encoding with a new total, and with the new request behind those that are remembered. It is
// not ok if the counter gains an actor, has counted an id twice, or overflows.
func (c EncodedCounter) applyWithoutDecoding(dst []byte, delta int64, id string, d vclock.Dot) (_ []byte, ok bool) {
	if d.Actor != c.actor || c.requests > MaxRequests {
		return nil, false
	}
	var known, duplicates bool
	if c.requests > 0 { // The search has a large frame, which would make the stack grow.
		known, duplicates = c.findRequestID(id)
	}
	var sum int128
	sum.add(c.total)
	if !known {
		sum.add(delta)
	}
	total, err := sum.int64()
	if duplicates || err != nil {
		return nil, false
	}

	remembers := id != "" && !known
	kept := c.b[c.start:]
	requests := c.requests
	if remembers && requests == MaxRequests {
		_, end := requestIDRange(kept, 0)
		kept = kept[end:]
	} else if remembers {
		requests++
	}

	const totalBytes = 2*countBytes + minDotBytes + binary.MaxVarintLen64
	w := writer{b: dst, actors: []uint64{c.actor}, size: totalBytes + len(kept)}
	if remembers {
		w.size += minDotBytes + binary.MaxVarintLen64 + 1 + len(id)
	}
	w.writeHeader(CounterKind, c.context.Add(d))
	w.writeCount(1)
	w.writeDot(d)
	w.b = binary.AppendVarint(w.b, total)
	w.writeCount(requests)
	w.b = append(w.b, kept...)
	if remembers {
		w.writeRequest(countedRequest{d, id, delta})
	}
	return w.b, true
}

// requestIDRange gives the bytes of the id with which the request at an offset ends. The requests have been checked, so the
// place of their one actor and the length of an id take a byte each.
func requestIDRange(requests []byte, offset int) (from, to int) {
	offset += minDotBytes
	for requests[offset] >= 0x80 { // The delta goes on.
		offset++
	}
	from = offset + 2
	return from, from + int(requests[from-1])
}

// findRequestID reports whether an id is among at most MaxRequests, and whether any is there twice. Its table is like that
// of counter.findDuplicates.
func (c EncodedCounter) findRequestID(id string) (known, duplicates bool) {
	type span struct{ from, to uint16 } // in requests, which are of fewer than 100 bytes each
	var table [4 * MaxRequests]span
	requests := c.b[c.start:]
	for from, to := 0, 0; to < len(requests); {
		from, to = requestIDRange(requests, to)
		other := requests[from:to]
		known = known || string(other) == id
		slot := maphash.Bytes(idSeed, other) % uint64(len(table))
		for ; table[slot].to != 0; slot = (slot + 1) % uint64(len(table)) {
			duplicates = duplicates || bytes.Equal(requests[table[slot].from:table[slot].to], other)
		}
		table[slot] = span{uint16(from), uint16(to)}
	}
	return known, duplicates
}
