package sums

import (
	"example.com/kvstore/internal/base/prefetch"
	"example.com/kvstore/replica"
)

// bufferTerms is how many terms a Table collects before it adds them up.
const bufferTerms = 256

// A Term is the sum of one record, to be counted in a partition under a stamp.
type Term struct {
	Partition int
	Stamp     uint64
	Sum       Sum
}

// A Table has the sums of all partitions. It is not safe for concurrent use.
//
// Every write passes it on the log's goroutine, and meets a partition that is not in the processor's cache. So
// a term touches only one flat array, and many do so in one loop, where their cache misses overlap.
type Table struct {
	width   uint64
	horizon func(partition int) replica.Horizon
	buffer  []Term
	newest  []slot // by partition, what is not in its slots yet; all of it lies in one span
	slots   []Slots
}

// NewTable returns an empty table whose slots span width stamps.
func NewTable(partitions int, width uint64, horizon func(partition int) replica.Horizon) *Table {
	return &Table{width: width, horizon: horizon, newest: make([]slot, partitions), slots: make([]Slots, partitions)}
}

// Add counts terms, whose stamps must be above 0.
func (t *Table) Add(terms []Term) {
	t.buffer = append(t.buffer, terms...)
	if len(t.buffer) >= bufferTerms {
		t.drain()
	}
}

// Slots gives all that has been counted in a partition.
func (t *Table) Slots(partition int) *Slots {
	t.drain()
	t.spill(partition)
	return &t.slots[partition]
}

func (t *Table) drain() {
	for _, x := range t.buffer {
		prefetch.ToWrite(&t.newest[x.Partition])
	}
	for _, x := range t.buffer {
		newest, added := &t.newest[x.Partition], slot{x.Stamp, x.Stamp, x.Sum}
		if newest.low != 0 && newest.low/t.width == x.Stamp/t.width {
			*newest = newest.with(added)
			continue
		}
		t.spill(x.Partition)
		*newest = added
	}
	t.buffer = t.buffer[:0]
}

// spill moves the newest sum of a partition into its slots.
func (t *Table) spill(partition int) {
	if x, at := t.newest[partition], t.horizon(partition); x.high > at.Recorded {
		t.slots[partition].add(x, t.width, at.Promised)
	}
	t.newest[partition] = slot{}
}
