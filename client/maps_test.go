package client_test

import (
	"fmt"
	"math"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/crdt"
	"example.com/kvstore/transport"
	"example.com/kvstore/vclock"
)

// runWithLargeMap runs test with a node whose key "map" has 1,000 registers and some other fields. The counter sent has the
// bytes that the client and the node have exchanged.
func runWithLargeMap(t *testing.T, test func(db *kvstore.DB, cl *client.Client, sent *atomic.Int64)) {
	synctest.Test(t, func(t *testing.T) {
		var sent atomic.Int64
		network := transport.NewNetwork(&transport.NetworkOptions{Queue: func(_ transport.Link, bytes int) time.Duration {
			sent.Add(int64(bytes))
			return 0
		}})
		db := open(t, kvstore.Options{Listen: "node:1", Transport: network.Transport("node")})
		cl := dial(t, "node:1", &client.Options{Transport: network.Transport("client")})
		var fields []crdt.Mutation
		for i := range 1000 {
			f := crdt.Field{Name: key(i), Kind: crdt.RegisterKind}
			fields = append(fields, crdt.Mutation{Kind: crdt.MapKind, Field: f, Value: fmt.Appendf(nil, "value %20d", i)})
		}
		state, err := crdt.State{}.ApplyToFields(fields, vclock.Dot{Stamp: 1, Actor: vclock.StrongActor})
		require.NoError(t, err)
		put(t, db, "map", string(state.Append(nil)))
		m := db.Map("map")
		require.NoError(t, m.Register("empty").Put(ctx, nil))
		require.NoError(t, m.Register("").Put(ctx, []byte("no name")))
		require.NoError(t, m.Register("all kinds").Put(ctx, []byte("007")))
		require.NoError(t, m.Counter("all kinds").Add(ctx, -3))
		require.NoError(t, m.Set("all kinds").Update(ctx, []string{"", "a"}, nil))
		require.NoError(t, m.Counter("zero").Add(ctx, 0))
		require.NoError(t, m.Counter("lowest").Add(ctx, math.MinInt64))
		test(db, cl, &sent)
	})
}

// readField returns the results of all calls that read the named field.
func readField(m kvstore.Map, name string, level kvstore.Consistency) []string {
	return []string{
		fmt.Sprintln(m.Get(ctx, name, level)),
		fmt.Sprintln(m.Counter(name).Value(ctx, level)),
		fmt.Sprintln(m.Register(name).Value(ctx, level)),
		fmt.Sprintln(m.Register(name).Values(ctx, level)),
		fmt.Sprintln(m.Set(name).Elements(ctx, level)),
		fmt.Sprintln(m.Set(name).Contains(ctx, "a", level)),
	}
}

func TestReadingAFieldDoesNotFetchTheMap(t *testing.T) {
	runWithLargeMap(t, func(db *kvstore.DB, cl *client.Client, sent *atomic.Int64) {
		for _, level := range []kvstore.Consistency{kvstore.One, kvstore.Quorum, kvstore.Strong} {
			for _, name := range []string{key(7), "empty", "", "all kinds", "zero", "lowest", "absent"} {
				sent.Store(0)
				got := readField(cl.Map("map"), name, level)
				require.Less(t, sent.Load(), int64(500*len(got)), name)
				require.Equal(t, readField(db.Map("map"), name, level), got, name)
			}
		}
		all, err := cl.Map("map").All(ctx)
		require.NoError(t, err)
		require.Len(t, all, 1005)
	})
}

func TestAddingToAFieldReturnsOnlyItsSum(t *testing.T) {
	runWithLargeMap(t, func(_ *kvstore.DB, cl *client.Client, sent *atomic.Int64) {
		for i := range int64(20) {
			sent.Store(0)
			id := kvstore.RequestID(fmt.Sprintf("%064d", i))
			sum, err := cl.Map("map").Counter("sum").AddAndGet(ctx, 2, id)
			require.NoError(t, err)
			require.Equal(t, 2*(i+1), sum)
			require.Less(t, sent.Load(), int64(1000))
		}

		m := crdt.Mutation{Kind: crdt.MapKind, Field: crdt.Field{Name: "sum", Kind: crdt.CounterKind}, Delta: 1}
		it, err := cl.MutateAndGet(ctx, "map", m, kvstore.Default)
		require.NoError(t, err)
		require.Equal(t, get(t, cl, "map").Value, it.Value, "MutateAndGet returns the whole map")
	})
}

// In these cases the client gets the whole item.
func TestFieldOfAnUnusualValue(t *testing.T) {
	runWithLargeMap(t, func(db *kvstore.DB, cl *client.Client, _ *atomic.Int64) {
		whole, err := db.Map("map").State(ctx)
		require.NoError(t, err)
		concurrent := crdt.State{}
		for i, m := range []crdt.Mutation{
			{Kind: crdt.MapKind, Field: crdt.Field{Name: "all kinds", Kind: crdt.RegisterKind}, Value: []byte("other")},
			{Kind: crdt.MapKind, Field: crdt.Field{Name: "all kinds", Kind: crdt.CounterKind}, Delta: math.MinInt64},
		} {
			concurrent, err = concurrent.Apply(m, vclock.Dot{Stamp: uint64(i + 1), Actor: 99})
			require.NoError(t, err)
		}
		merged, err := whole.Merge(concurrent)
		require.NoError(t, err)
		put(t, db, "merged", string(merged.Append(nil)))
		put(t, db, "siblings", string(whole.Append(nil)))
		put(t, db, "siblings", string(concurrent.Append(nil)), kvstore.Replaces(kvstore.Version{}))
		put(t, db, "text", strings.Repeat("x", 3000))
		put(t, db, "empty", "")
		for _, letter := range []string{"x", "y", "z"} {
			require.NoError(t, db.Set("set").Add(ctx, strings.Repeat(letter, 1000)))
		}

		for _, k := range []string{"map", "merged", "siblings", "text", "empty", "set", "absent"} {
			for _, name := range []string{"all kinds", strings.Repeat("x", crdt.MaxNameBytes+1)} {
				require.Equal(t, readField(db.Map(k), name, kvstore.Quorum), readField(cl.Map(k), name, kvstore.Quorum), k)
			}
		}
	})
}
