package lsm

import (
	"bytes"
	"fmt"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/vclock"
)

// A Record is one version of a key, with the dots (write IDs) of the writes that it contains. Scan and Read return
// records, and Apply, Submit and Ingest accept them. The fields are:
//
//	Token    uint64     // Token(Key), or FirstSystemToken to SystemToken
//	Key      []byte     // at most MaxKeyBytes
//	Min, Max vclock.Dot // lowest and highest dot inside; equal in plain records
//	Kind     Kind       // Value, Tombstone or Causal
//	Exact    bool       // asks for a precise Newer, which is set only if a write to this key
//	                    // supersedes the record; may cost a table read; not stored
//	Owed     bool       // Options.Horizon cannot advance without this record, so a nearly
//	                    // full volume still accepts it, up to a limit; not stored
//	Deadline int64      // when it expires, in Unix milliseconds; 0 is never;
//	                    // negated once Options.ExpiredBefore had the value stripped
//	Value    []byte     // at most MaxValueBytes; empty for a tombstone
//	Newer    vclock.Dot // a result of Apply and Submit: nonzero if the tree may already
//	                    // hold a write to this key that is newer than Max; not stored
//	Estimated bool      // a result of Apply and Submit: Newer is only an upper bound despite
//	                    // Exact, because a table is lost or unreadable; not stored
type Record = base.Record

// Kind is the type of a record: Value, Tombstone or Causal.
type Kind = base.Kind

const (
	// Value is a last-writer-wins value, the result of a single write.
	Value = base.Value
	// Tombstone is a last-writer-wins delete.
	Tombstone = base.Tombstone
	// Causal is a set of concurrent values (siblings) with their version vector, encoded as a vclock.Set.
	Causal = base.Causal
)

// Tokens from FirstSystemToken to SystemToken are reserved for a node's own state. To
// the tree they are tokens like any other; no key hashes to one of them.
const (
	FirstSystemToken uint64 = base.FirstSystemToken
	SystemToken      uint64 = base.SystemToken
)

// LocalActor is the writer ID that Put and Delete use in the dots (write IDs) of their records.
const LocalActor = 0

// Limits of one record and of one batch.
const (
	MaxKeyBytes   = base.MaxKeyBytes   // 64 KiB - 1
	MaxValueBytes = base.MaxValueBytes // 64 MiB
	MaxBatchBytes = 128 << 20          // counts keys, values and up to 72 bytes per record
)

// Token returns the hash by which the tree orders a key: its xxHash64, adjusted to stay below FirstSystemToken.
func Token(key []byte) uint64 { return base.Token(key) }

// mergeRecords merges two records of one key. It is commutative, associative and idempotent (invariant I2). The
// result is normalized (see normalizeCausal) and may alias either argument.
func (t *Tree) mergeRecords(a, b Record) Record {
	if a.Kind != Causal && b.Kind != Causal {
		c := a.Max.Compare(b.Max)
		if c == 0 && !base.SameContent(&a, &b) {
			// Two different writes should never share a dot (invariant I6). If they do, break the tie the same way
			// on all replicas.
			s := vclock.Join(plainRecordAsSiblingSet(&a), plainRecordAsSiblingSet(&b)).Siblings[0]
			if !equalsSibling(&a, &s) {
				return b
			}
			return a
		}
		if c < 0 {
			return b
		}
		return a
	}
	x := encodeAsSiblingSet(&a)
	y := encodeAsSiblingSet(&b)
	r := Record{Token: a.Token, Key: a.Key, Kind: Causal}
	var err error
	if t.o.Join != nil {
		r.Value = t.o.Join(a.Key, x, y)
	} else {
		r.Value, err = vclock.JoinEncoded(x, y)
	}
	if err == nil {
		if err := t.normalizeCausal(&r); err != nil {
			panic(fmt.Sprintf("lsm: merging two causal values produced an invalid value: %v", err))
		}
		if len(r.Value) <= MaxValueBytes {
			return r
		}
		err = ErrValueTooLarge // The result of the merge is too large to store in a table.
	}
	// The merge exceeded a size limit. No other failure is possible, since a and b were validated on arrival. Keep
	// whichever of them has the latest write. That is deterministic, and keeps oversized input from stopping the
	// tree.
	t.stats.joinLimits.Add(1)
	t.o.Logger.Error("lsm: two versions are too large to be joined", "token", a.Token, "error", err)
	if c := a.Max.Compare(b.Max); c > 0 || (c == 0 && bytes.Compare(x, y) > 0) {
		return a
	}
	return b
}

// normalizeCausal validates a causal record and sets its Min and Max dots (write IDs). If it is equivalent to a
// single last-writer-wins write, it becomes a last-writer-wins record.
func (t *Tree) normalizeCausal(r *Record) error {
	s, err := vclock.DecodeSet(r.Value)
	if err != nil {
		return err
	}
	if s.IsPlain() {
		setRecordFromSibling(r, &s.Siblings[0])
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

func setRecordFromSibling(r *Record, s *vclock.Sibling) {
	r.Kind = Value
	if s.Tombstone {
		r.Kind = Tombstone
	}
	r.Min = s.Dot
	r.Max = s.Dot
	r.Deadline = s.Deadline
	r.Value = s.Value
}

func equalsSibling(a *Record, s *vclock.Sibling) bool {
	return (a.Kind == Tombstone) == s.Tombstone && a.Deadline == s.Deadline && bytes.Equal(a.Value, s.Value)
}

func plainRecordAsSiblingSet(r *Record) vclock.Set {
	return vclock.Plain(vclock.Sibling{Dot: r.Max, Tombstone: r.Kind == Tombstone, Deadline: r.Deadline, Value: r.Value})
}

// encodeAsSiblingSet returns the record as an encoded vclock.Set.
func encodeAsSiblingSet(r *Record) []byte {
	if r.Kind == Causal {
		return r.Value
	}
	return vclock.AppendSet(nil, plainRecordAsSiblingSet(r))
}
