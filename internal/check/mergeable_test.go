package check_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/check"
	"example.com/kvstore/vclock"
)

// Each row is a history of one key, with what it leaves and what is found wrong with it.
func TestMerged(t *testing.T) {
	at := func(start, end int, o check.Outcome, m crdt.Mutation) check.CRDTChange {
		return check.CRDTChange{Key: "key", Mutation: m, Start: time.Duration(start), End: time.Duration(end), Outcome: o}
	}
	count := func(o check.Outcome, delta int64, id string) check.CRDTChange {
		return at(1, 2, o, crdt.Mutation{Kind: crdt.CounterKind, Delta: delta, Request: id})
	}
	add := func(start, end int, o check.Outcome, e string) check.CRDTChange {
		return at(start, end, o, crdt.Mutation{Kind: crdt.SetKind, Add: []string{e}})
	}
	drop := func(start, end int, o check.Outcome, e string) check.CRDTChange {
		return at(start, end, o, crdt.Mutation{Kind: crdt.SetKind, Drop: []string{e}})
	}
	name := crdt.Field{Name: "name", Kind: crdt.RegisterKind}
	put := func(start, end int, o check.Outcome, v string) check.CRDTChange {
		return at(start, end, o, crdt.Mutation{Kind: crdt.MapKind, Field: name, Value: []byte(v)})
	}
	state := func(ms ...crdt.Mutation) (s crdt.State) {
		for i, m := range ms {
			var err error
			s, err = s.Apply(m, vclock.Dot{Stamp: uint64(i + 1), Actor: 1})
			require.NoError(t, err)
		}
		return s
	}
	sum := func(n int64) crdt.State { return state(crdt.Mutation{Kind: crdt.CounterKind, Delta: n}) }
	set := func(elements ...string) crdt.State { return state(crdt.Mutation{Kind: crdt.SetKind, Add: elements}) }
	register := func(v string) crdt.State {
		return state(crdt.Mutation{Kind: crdt.MapKind, Field: name, Value: []byte(v)})
	}
	const ok, no, unknown = check.Applied, check.NotApplied, check.Unknown
	for _, c := range []struct {
		name    string
		changes []check.CRDTChange
		final   crdt.State
		wrong   bool
	}{
		{"all counted", []check.CRDTChange{count(ok, 2, ""), count(ok, -1, "")}, sum(1), false},
		{"one lost", []check.CRDTChange{count(ok, 2, ""), count(ok, 1, "")}, sum(2), true},
		{"nothing is there", []check.CRDTChange{count(ok, 1, "")}, crdt.State{}, true},
		{"unknown, counted", []check.CRDTChange{count(ok, 2, ""), count(unknown, 1, "")}, sum(3), false},
		{"unknown, not counted", []check.CRDTChange{count(ok, 2, ""), count(unknown, 1, "")}, sum(2), false},
		{"counted, and said not to be", []check.CRDTChange{count(no, 1, "")}, sum(1), true},
		{"a request counts once", []check.CRDTChange{count(unknown, 1, "a"), count(ok, 1, "a")}, sum(1), false},
		{"a request that counts twice", []check.CRDTChange{count(ok, 1, "a"), count(ok, 1, "a")}, sum(2), true},

		{"added", []check.CRDTChange{add(1, 2, ok, "x")}, set("x"), false},
		{"lost", []check.CRDTChange{add(1, 2, ok, "x")}, set(), true},
		{"removed", []check.CRDTChange{add(1, 2, ok, "x"), drop(3, 4, ok, "x")}, set(), false},
		{"back", []check.CRDTChange{add(1, 2, ok, "x"), drop(3, 4, ok, "x")}, set("x"), true},
		{"both at once", []check.CRDTChange{add(1, 4, ok, "x"), drop(2, 3, ok, "x")}, set("x"), false},
		{"a removal that may come late", []check.CRDTChange{drop(1, 2, unknown, "x"), add(3, 4, ok, "x")}, set(), false},
		{"never added", []check.CRDTChange{add(1, 2, no, "x")}, set("x"), true},

		{"put", []check.CRDTChange{put(1, 2, ok, "a"), put(3, 4, ok, "b")}, register("b"), false},
		{"an old value", []check.CRDTChange{put(1, 2, ok, "a"), put(3, 4, ok, "b")}, register("a"), true},
		{"a value of nobody's", []check.CRDTChange{put(1, 2, ok, "a")}, register("c"), true},
		{"either of two", []check.CRDTChange{put(1, 4, ok, "a"), put(3, 5, ok, "b")}, register("a"), false},
	} {
		t.Run(c.name, func(t *testing.T) {
			final := map[string]crdt.State{"key": c.final}
			found := check.CRDTViolations(c.changes, final, func(string) bool { return false })
			require.Equal(t, c.wrong, len(found) > 0, "%v", found)
			require.Empty(t, check.CRDTViolations(c.changes, final, func(string) bool { return true }))
		})
	}
}
