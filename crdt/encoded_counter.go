package crdt

import (
	"bytes"
	"encoding/binary"
	"hash/maphash"

	"example.com/kvstore/vclock"
)

// An EncodedCounter is a counter that can be updated without decoding it into a [State]. An update is little more
// than one copy of the bytes, and allocates nothing for the request IDs that the counter keeps to detect retries.
// The counter must have a single writer (actor) and hold only that writer's total.
type EncodedCounter struct {
	b       []byte
	context vclock.History
	actor   uint64
	total   int64
	// requests is the number of request IDs that the counter remembers to detect retries. start is the offset in
	// the encoding at which they begin.
	requests, start int
}

// ParseCounter validates an encoded counter without fully decoding it. It supports only the simplest form, with one
// writer (actor) and one running total, and returns false for anything else. The result aliases b, which must not
// change.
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
	r.validateRequests(c.requests)
	r.validateHeaderActors(context)
	if r.checkFullyDecoded() != nil {
		return EncodedCounter{}, false
	}
	return c, true
}

// Context returns the counter's causal context.
func (c EncodedCounter) Context() vclock.History { return c.context }

// See returns a copy of c whose causal context also includes the given history, like State.See.
func (c EncodedCounter) See(historyToAdd vclock.History) EncodedCounter {
	c.context = c.context.Join(historyToAdd)
	return c
}

// AppendApplied applies the mutation m, whose unique ID is mutationID, and appends the encoded result to dst. The
// counter must come from ParseCounter.
//
// A counter keeps one total per writer. If actorEnded reports that a writer will never write again, its total may
// be moved into the total of mutationID's writer. See [State.TakeOver] for the errors and panics.
func (c EncodedCounter) AppendApplied(dst []byte, m Mutation, mutationID vclock.Dot, actorEnded func(vclock.Dot) bool) ([]byte, error) {
	if err := checkApplyPreconditions(CounterKind, c.context, &m, mutationID); err != nil {
		return nil, err
	}
	if b, ok := c.applyWithoutDecoding(dst, m.Delta, m.Request, mutationID); ok {
		return b, nil
	}
	return decodeMutateAndEncode(dst, c.b, c.context, m, mutationID, actorEnded)
}

// applyWithoutDecoding increments the counter by copying its encoding, replacing the total and appending the
// request ID. It returns false if the slow path is needed: d is from a new actor, the counter holds duplicate or
// too many request IDs, or the total overflows.
func (c EncodedCounter) applyWithoutDecoding(dst []byte, delta int64, requestID string, d vclock.Dot) (_ []byte, ok bool) {
	if d.Actor != c.actor || c.requests > MaxRequests {
		return nil, false
	}
	var known, duplicates bool
	if c.requests > 0 {
		// Call findRequestID only if necessary, because its large frame would grow the stack.
		known, duplicates = c.findRequestID(requestID)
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

	remembers := requestID != "" && !known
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
		w.size += minDotBytes + binary.MaxVarintLen64 + 1 + len(requestID)
	}
	w.writeHeader(CounterKind, c.context.Add(d))
	w.writeCount(1)
	w.writeDot(d)
	w.b = binary.AppendVarint(w.b, total)
	w.writeCount(requests)
	w.b = append(w.b, kept...)
	if remembers {
		w.writeIncrementWithID(incrementWithID{d, requestID, delta})
	}
	return w.b, true
}

// requestIDRange returns the byte range of the ID of the request at offset. A request is encoded as a dot, a varint
// delta and a length-prefixed ID. The input must have passed ParseCounter, which ensures that the dot takes
// minDotBytes and the length prefix one byte.
func requestIDRange(requests []byte, offset int) (from, to int) {
	offset += minDotBytes
	for requests[offset] >= 0x80 {
		// Skip the continuation bytes of the delta's varint.
		offset++
	}
	from = offset + 2
	return from, from + int(requests[from-1])
}

// findRequestID reports whether the counter contains id, and whether it contains any ID twice. There must be at
// most MaxRequests IDs. It uses a hash table on the stack, like counter.findDuplicates.
func (c EncodedCounter) findRequestID(id string) (found, hasDuplicates bool) {
	// A span is the byte range of one request ID. A counter has at most MaxRequests encoded requests of under 100
	// bytes each, so the offsets fit in 16 bits.
	type idByteRange struct{ from, to uint16 }
	var table [4 * MaxRequests]idByteRange
	requests := c.b[c.start:]
	for from, to := 0, 0; to < len(requests); {
		from, to = requestIDRange(requests, to)
		other := requests[from:to]
		found = found || string(other) == id
		slot := maphash.Bytes(idSeed, other) % uint64(len(table))
		for ; table[slot].to != 0; slot = (slot + 1) % uint64(len(table)) {
			hasDuplicates = hasDuplicates || bytes.Equal(requests[table[slot].from:table[slot].to], other)
		}
		table[slot] = idByteRange{uint16(from), uint16(to)}
	}
	return found, hasDuplicates
}
