package lsm

import (
	"bytes"

	"example.com/kvstore/vclock"
)

// A lookup cannot stop at a causal record, because any table may hold a sibling. Without a cache entry, each read of
// a large set or map would therefore read all of its old versions. So the cache holds a stub of a causal record that
// is too large for it: the record without the bytes of its values.
//
// A stub is filled, updated and evicted like any other entry. A dot identifies one write (invariant I6), so a
// lookup has the whole record as soon as the stub of its result equals the cached one.

// stubDeadline marks a stub. Other causal records have the deadline 0.
const stubDeadline = -1

func isStub(r *Record) bool { return r.Kind == Causal && r.Deadline == stubDeadline }

// needsStub reports whether the cache should hold a stub instead of r. Options.Join may combine the values of one
// dot, which a stub would not show.
func needsStub(t *Tree, r *Record) bool {
	return r.Kind == Causal && t.cache.IsTooLarge(r) && t.o.Join == nil
}

// newStub returns the stub of the causal record r.
func newStub(r *Record) *Record {
	stub := *r
	stub.Deadline = stubDeadline
	stub.Value = encodeWithoutValues(r.Value)
	return &stub
}

func encodeWithoutValues(encodedSet []byte) []byte {
	set, _ := vclock.DecodeSet(encodedSet) // The record was validated when it arrived.
	for i := range set.Siblings {
		set.Siblings[i].Value = nil
	}
	return vclock.AppendSet(nil, set)
}

// matchesStub reports whether the result so far is the record of the stub that searchCache has found.
func (l *lookup) matchesStub() bool {
	return l.stub != nil && l.r.Kind == Causal && bytes.Equal(encodeWithoutValues(l.r.Value), l.stub)
}
