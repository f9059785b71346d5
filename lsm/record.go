package lsm

import (
	"bytes"
	"fmt"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/vclock"
)

// A Record is one version of one key, with the dots of the writes it holds. Scan
// and Read give them, Apply, Submit and Ingest take them. Its fields:
//
//	Token    uint64     // Token(Key), or FirstSystemToken to SystemToken
//	Key      []byte     // at most MaxKeyBytes
//	Min, Max vclock.Dot // lowest and highest dot inside; equal in plain records
//	Kind     Kind       // Value, Tombstone or Causal
//	Exact    bool       // asks that Newer be a dot of this key that takes the record's
//	                    // place, even if a table must be read for that; not stored
//	Deadline int64      // when it expires, in Unix milliseconds; 0 is never;
//	                    // negated once Options.ExpiredBefore had the value stripped
//	Value    []byte     // at most MaxValueBytes; of a tombstone empty
//	Newer    vclock.Dot // set by Apply and Submit where the tree may hold a dot
//	                    // above Max for this key; zero otherwise, and not stored
type Record = base.Record

// Kind says what a record is: a uint8, one of the constants.
type Kind = base.Kind

const (
	// Value is a plain value: one dot, the last writer wins.
	Value = base.Value
	// Tombstone is a plain delete.
	Tombstone = base.Tombstone
	// Causal is an encoded vclock.Set: siblings under a version vector.
	Causal = base.Causal
)

// Tokens from FirstSystemToken to SystemToken are reserved for a node's own state. To
// the tree they are tokens like any other; no key hashes to one of them.
const (
	FirstSystemToken uint64 = base.FirstSystemToken
	SystemToken      uint64 = base.SystemToken
)

// LocalActor is the actor in the dots of Put and Delete.
const LocalActor = 0

// Limits of one record and of one batch.
const (
	MaxKeyBytes   = base.MaxKeyBytes   // 64 KiB - 1
	MaxValueBytes = base.MaxValueBytes // 64 MiB
	MaxBatchBytes = 128 << 20          // keys, values and at most 72 bytes for each record
)

// Token gives the position of a key in the order of everything: its xxHash64,
// lowered to stay below FirstSystemToken.
func Token(key []byte) uint64 { return base.Token(key) }

// mergeRecords merges two records of one key. It is commutative, associative and
// idempotent (invariant I2), and its result is in normal form: what is plain is
// stored as plain. The result may alias either argument.
func (t *Tree) mergeRecords(a, b Record) Record {
	if a.Kind != Causal && b.Kind != Causal {
		c := a.Max.Compare(b.Max)
		if c == 0 && !samePlain(&a, &b) {
			// One dot is one write (I6); should it ever not be, let all
			// replicas choose the same.
			s := vclock.Join(plainSet(&a), plainSet(&b)).Siblings[0]
			if !sameSibling(&a, &s) {
				return b
			}
			return a
		}
		if c < 0 {
			return b
		}
		return a
	}
	x := encodeAsSet(&a)
	y := encodeAsSet(&b)
	r := Record{Token: a.Token, Key: a.Key, Kind: Causal}
	var err error
	if t.o.Join != nil {
		r.Value = t.o.Join(a.Key, x, y)
	} else {
		r.Value, err = vclock.JoinEncoded(x, y)
	}
	if err == nil {
		if err := t.normalizeCausal(&r); err != nil {
			panic(fmt.Sprintf("lsm: the join of two causal values is none: %v", err))
		}
		if len(r.Value) <= MaxValueBytes {
			return r
		}
		err = ErrValueTooLarge // no table takes it
	}
	// Both were verified when they came in, so only a limit is left. The greater
	// one stays: deterministic, and no way to stop the tree.
	t.stats.joinLimits.Add(1)
	t.o.Logger.Error("lsm: two versions are too large to be joined", "token", a.Token, "error", err)
	if c := a.Max.Compare(b.Max); c > 0 || (c == 0 && bytes.Compare(x, y) > 0) {
		return a
	}
	return b
}

// normalizeCausal verifies a causal record, sets its bounds, and makes it plain if it
// is what one plain write makes.
func (t *Tree) normalizeCausal(r *Record) error {
	s, err := vclock.DecodeSet(r.Value)
	if err != nil {
		return err
	}
	if s.IsPlain() {
		setFromSibling(r, &s.Siblings[0])
		return nil
	}
	r.Deadline = 0
	if t.o.Dots != nil {
		r.Min, r.Max = t.o.Dots(r.Value)
	} else {
		r.Min, r.Max = s.Min(), s.Max()
	}
	if r.Max.IsZero() {
		return fmt.Errorf("a causal value without any dot")
	}
	return nil
}

func setFromSibling(r *Record, s *vclock.Sibling) {
	r.Kind = Value
	if s.Tombstone {
		r.Kind = Tombstone
	}
	r.Min = s.Dot
	r.Max = s.Dot
	r.Deadline = s.Deadline
	r.Value = s.Value
}

func samePlain(a, b *Record) bool {
	return a.Kind == b.Kind && a.Deadline == b.Deadline && bytes.Equal(a.Value, b.Value)
}

func sameSibling(a *Record, s *vclock.Sibling) bool {
	return (a.Kind == Tombstone) == s.Tombstone && a.Deadline == s.Deadline && bytes.Equal(a.Value, s.Value)
}

func plainSet(r *Record) vclock.Set {
	return vclock.Plain(vclock.Sibling{Dot: r.Max, Tombstone: r.Kind == Tombstone, Deadline: r.Deadline, Value: r.Value})
}

// encodeAsSet gives the record as an encoded set.
func encodeAsSet(r *Record) []byte {
	if r.Kind == Causal {
		return r.Value
	}
	return vclock.AppendSet(nil, plainSet(r))
}
