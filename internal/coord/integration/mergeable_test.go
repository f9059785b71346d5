//go:build system || invariants

package integration_test

import (
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/launch"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestMergeable: counters, sets and maps on one node, from nothing through Delete to
// nothing.
func TestMergeable(t *testing.T) {
	db := launch.Open(t, "", nil)
	launch.AwaitReady(t, db)
	n := db.Counter("n")
	require.Equal(t, int64(0), sim.ReadCounter(t, n))
	require.NoError(t, n.Add(ctx, 5))
	require.NoError(t, n.Add(ctx, -7, kvstore.RequestID("r"), kvstore.All))
	require.NoError(t, n.Add(ctx, -7, kvstore.RequestID("r")))
	require.Equal(t, int64(-2), sim.ReadCounter(t, n))
	require.NoError(t, db.Delete(ctx, "n"))
	require.Equal(t, int64(0), sim.ReadCounter(t, n))
	require.NoError(t, n.Add(ctx, 1))
	require.Equal(t, int64(1), sim.ReadCounter(t, n))

	require.NoError(t, probe.DeleteAndPurge(db, "n"))
	require.NoError(t, n.Add(ctx, 2))
	require.Equal(t, int64(2), sim.ReadCounter(t, n), "what was deleted and forgotten stays away")

	s := db.Set("s")
	require.Empty(t, elements(t, s))
	require.NoError(t, s.Update(ctx, []string{"b", "a", "c"}, []string{"a", "z"}))
	require.NoError(t, s.Remove(ctx, "b"))
	require.NoError(t, s.Add(ctx, ""))
	require.Equal(t, []string{"", "a", "c"}, elements(t, s))
	there, err := s.Contains(ctx, "c", kvstore.One)
	require.NoError(t, err)
	require.True(t, there)

	m := db.Map("m")
	require.NoError(t, m.Counter("x").Add(ctx, 3))
	require.NoError(t, m.Set("x").Add(ctx, "e"))
	_, err = m.Register("x").Value(ctx)
	require.ErrorIs(t, err, kvstore.ErrNotFound)
	require.NoError(t, m.Register("x").Put(ctx, []byte("v")))
	require.NoError(t, m.Register("x").Put(ctx, []byte("w")))
	v, err := m.Register("x").Value(ctx)
	require.NoError(t, err)
	require.Equal(t, "w", string(v))
	require.NoError(t, m.Remove(ctx, crdt.Field{Name: "x", Kind: crdt.CounterKind}))
	require.Equal(t, int64(0), sim.ReadCounter(t, m.Counter("x")))
	state, err := m.State(ctx)
	require.NoError(t, err)
	require.Equal(t, []crdt.Field{{Name: "x", Kind: crdt.SetKind}, {Name: "x", Kind: crdt.RegisterKind}}, state.Fields())
	require.Equal(t, []string{"e"}, elements(t, m.Set("x")))
}

// TestMergeableErrors: what is refused leaves nothing behind, and says what it met.
func TestMergeableErrors(t *testing.T) {
	dbs := launch.OpenThreeNodes(t, func(o *kvstore.Options) { o.MaxValueBytes = 1000 })
	// Whoever is asked, the first owner answers.
	for i, db := range dbs {
		key := func(s string) string { return fmt.Sprint(s, i) }
		refused := func(err, is error) {
			t.Helper()
			require.ErrorIs(t, err, is)
			require.Equal(t, kvstore.NotApplied, kvstore.OutcomeOf(err))
			require.False(t, kvstore.Retryable(err))
		}
		_, err := db.Put(ctx, key("plain"), []byte("text"))
		require.NoError(t, err)
		require.NoError(t, db.Counter(key("n")).Add(ctx, math.MaxInt64))
		require.NoError(t, db.Set(key("s")).Add(ctx, "e"))

		refused(db.Counter(key("plain")).Add(ctx, 1), kvstore.ErrWrongType)
		refused(db.Set(key("n")).Add(ctx, "e"), kvstore.ErrWrongType)
		refused(db.Map(key("s")).Counter("n").Add(ctx, 1), kvstore.ErrWrongType)
		_, err = db.Counter(key("plain")).Value(ctx)
		refused(err, kvstore.ErrWrongType)
		_, err = db.Set(key("n")).Elements(ctx)
		refused(err, kvstore.ErrWrongType)
		require.ErrorContains(t, err, "a counter, not a set")

		refused(db.Counter(key("n")).Add(ctx, 1), kvstore.ErrOverflow)
		require.Equal(t, int64(math.MaxInt64), sim.ReadCounter(t, db.Counter(key("n"))))
		refused(db.Set(key("s")).Add(ctx, strings.Repeat("x", crdt.MaxNameBytes+1)), kvstore.ErrInvalid)
		refused(db.Set(key("s")).Add(ctx, strings.Repeat("x", 1000)), kvstore.ErrValueTooLarge)
		refused(db.Set(key("s")).Update(ctx, nil, []string{strings.Repeat("x", 1000)}), kvstore.ErrValueTooLarge)
		refused(db.Map(key("m")).Register("r").Put(ctx, make([]byte, 1000)), kvstore.ErrValueTooLarge)
		refused(db.Counter(key("n")).Add(ctx, 1, kvstore.RequestID(strings.Repeat("x", crdt.MaxRequestBytes+1))), kvstore.ErrInvalid)
		refused(db.Map(key("m")).Remove(ctx, crdt.Field{Name: "f"}), kvstore.ErrInvalid)
		refused(db.Counter("").Add(ctx, 1), kvstore.ErrInvalid)
		require.Equal(t, []string{"e"}, elements(t, db.Set(key("s"))))

		// A plain Put replaces a counter, like any value; Delete makes room for one.
		_, err = db.Put(ctx, key("n"), []byte("text"))
		require.NoError(t, err)
		refused(db.Counter(key("n")).Add(ctx, -1), kvstore.ErrWrongType)
		require.NoError(t, db.Delete(ctx, key("n")))
		require.NoError(t, db.Counter(key("n")).Add(ctx, -1))
		require.Equal(t, int64(-1), sim.ReadCounter(t, db.Counter(key("n"))))
	}
}

// TestMergeableTogether: many callers through all nodes; everything counts, and reads
// of whatever kind show it.
func TestMergeableTogether(t *testing.T) {
	dbs := launch.OpenThreeNodes(t, func(o *kvstore.Options) {
		o.Conflicts = kvstore.MergeFunc(func(a, b []byte) []byte { panic("called for what merges by itself") })
	})
	const callers, each = 6, 20
	var wg sync.WaitGroup
	for caller := range callers {
		wg.Go(func() {
			s := kvstore.WithSession(ctx)
			for i := range each {
				db := dbs[(caller+i)%3]
				for _, err := range []error{
					db.Counter("n").Add(s, 1),
					db.Map("m").Counter("n").Add(s, 1, kvstore.RequestID(fmt.Sprint(caller, i))),
					db.Set("s").Update(s, []string{fmt.Sprint(caller, " ", i)}, []string{fmt.Sprint(caller, " ", i-1)}),
				} {
					if err != nil {
						t.Error(err)
					}
				}
				if all, err := db.Set("s").Contains(s, fmt.Sprint(caller, " ", i), kvstore.One); err != nil || !all {
					t.Error("a session does not see what it added", err)
				}
			}
		})
	}
	wg.Wait()
	keys := []string{"m", "n", "s"}
	for _, db := range dbs {
		require.Equal(t, int64(callers*each), sim.ReadCounter(t, db.Counter("n")))
		require.Equal(t, int64(callers*each), sim.ReadCounter(t, db.Map("m").Counter("n")))
		require.Len(t, elements(t, db.Set("s")), callers)
		many, err := db.GetMany(ctx, keys)
		require.NoError(t, err)
		i := 0
		for it, err := range db.Scan(ctx) {
			require.NoError(t, err)
			require.Contains(t, keys, it.Key)
			s, err := crdt.Decode(it.Value)
			require.NoError(t, err)
			require.NotZero(t, s.Kind())
			i++
		}
		require.Equal(t, len(keys), i)
		for _, it := range many {
			s, err := crdt.Decode(it.Value)
			require.NoError(t, err)
			if it.Key == "n" {
				n, err := s.Count()
				require.NoError(t, err)
				require.Equal(t, int64(callers*each), n)
			}
		}
	}
}

// TestMergeableLaws: the merge of encoded values is fit for replicas, as a merge function
// of an application has to be.
func TestMergeableLaws(t *testing.T) {
	effort.SkipInQuickRun(t)
	if effort.Race {
		t.Skip("one goroutine merges")
	}
	db := launch.Open(t, "", nil)
	launch.AwaitReady(t, db)
	var pool [][]byte
	draw := rand.New(rand.NewPCG(1, 1))
	for i := range 60 {
		key := fmt.Sprint(i % 3)
		require.NoError(t, db.Set(key).Update(ctx, []string{fmt.Sprint(draw.IntN(4))}, []string{fmt.Sprint(draw.IntN(4))}))
		it, err := db.Get(ctx, key)
		require.NoError(t, err)
		pool = append(pool, it.Value)
	}
	kvtest.CheckMerge(t, func(a, b []byte) []byte {
		m, err := crdt.MergeEncoded(a, b)
		if err != nil {
			panic(err)
		}
		return m
	}, func(r *rand.Rand) []byte { return pool[r.IntN(len(pool))] })
}

func elements(t testing.TB, s kvstore.Set, opts ...kvstore.GetOption) []string {
	t.Helper()
	all, err := s.Elements(ctx, opts...)
	require.NoError(t, err)
	return all
}

// errGone says that a node went down during a call: whether it did anything is not known.
var errGone = errors.New("the node crashed")

// try makes a call of a node that may be down, or crash before it answers.
func try(c *kvtest.Cluster, node int, call func(db *kvstore.DB) error) error {
	db := c.Node(node).DB()
	if db == nil {
		return kvtest.ErrDown
	}
	err := call(db)
	if c.Node(node).DB() != db {
		return errGone
	}
	return err
}

// insist reads from a node, again where messages are lost.
func insist[T any](c *kvtest.Cluster, node int, read func(db *kvstore.DB) (T, error)) T {
	c.T.Helper()
	for deadline := c.Now() + time.Minute; ; time.Sleep(100 * time.Millisecond) {
		v, err := read(c.Node(node).DB())
		if err == nil {
			return v
		}
		require.True(c.T, kvstore.Retryable(err) && c.Now() < deadline, "%v", err)
	}
}

// mergeableStorm has clients change things through all nodes while a storm rages,
// as do says, and once more each what did not succeed, until it does.
func mergeableStorm(t *testing.T, seed uint64, d time.Duration, set func(*kvstore.Options), clients int, do func(c *kvtest.Cluster, client, i int, draw *rand.Rand) (call func(db *kvstore.DB) error), check func(c *kvtest.Cluster)) {
	o := &kvtest.Options{Nodes: 3 + int(seed%3), Loss: []float64{0, 0.02, 0.1}[seed%3], Duplicate: 0.02, Configure: func(_ int, o *kvstore.Options) {
		o.MaxRequest, o.MemoryBytes = 2*time.Second, 1<<20
		if set != nil {
			set(o)
		}
	}}
	sim.Run(t, seed, o, func(c *kvtest.Cluster) {
		c.Ready()
		sim.AwaitMembers(c, o.Nodes)
		var wg sync.WaitGroup
		over := make(chan struct{})
		for client := range clients {
			wg.Go(func() {
				draw := rand.New(rand.NewPCG(c.Seed, uint64(client)))
				pause := func() { time.Sleep(time.Duration(draw.ExpFloat64() * float64(100*time.Millisecond))) }
				for i := 0; ; i++ {
					select {
					case <-over:
						return
					default:
					}
					pause()
					call := do(c, client, i, draw)
					for try(c, draw.IntN(o.Nodes), call) != nil {
						pause()
					}
				}
			})
		}
		c.Storm(d)
		close(over)
		wg.Wait()
		c.Settle()
		check(c)
	})
}

// TestSimMutateAndGet: each change of a busy counter sees a count of its own, Updates get through
// between them, and the TTL that those give stays.
func TestSimMutateAndGet(t *testing.T) {
	kvtest.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Ready()
		const each = 40
		counter := c.Node(0).DB().Counter("n")
		require.NoError(c.T, counter.Add(ctx, 0))
		var seen sync.Map
		var all sync.WaitGroup
		for _, node := range c.Nodes() {
			all.Go(func() {
				for i := range each {
					it, err := node.DB().MutateAndGet(ctx, "n", crdt.Mutation{Kind: crdt.CounterKind, Delta: 1}, kvstore.Default)
					assert.NoError(c.T, err)
					state, _ := crdt.Decode(it.Value)
					n, _ := state.Count()
					_, again := seen.Swap(n, true)
					assert.False(c.T, again, "count %d", n)
					if i == node.Index {
						_, err = node.DB().Update(ctx, "n", func(it kvstore.Item) ([]byte, error) { return it.Value, nil }, kvstore.TTL(time.Minute))
						assert.NoError(c.T, err)
					}
				}
			})
		}
		all.Wait()
		require.EqualValues(c.T, each*len(c.Nodes()), sim.ReadCounter(c.T, counter))
		time.Sleep(time.Minute + time.Second)
		require.Zero(c.T, sim.ReadCounter(c.T, counter))
	})
}

// TestEmptyValueIsAbsentToMergeables: however the empty value came there, and through a client too.
func TestEmptyValueIsAbsentToMergeables(t *testing.T) {
	kvtest.Run(t, 1, &kvtest.Options{Nodes: 4}, func(c *kvtest.Cluster) {
		c.Ready()
		db, beside := c.Node(0).DB(), kvstore.Replaces(kvstore.Version{})
		putEmpty := func(key string, opts ...kvstore.PutOption) error {
			_, err := db.Put(ctx, key, nil, opts...)
			return err
		}
		for how, empty := range map[string]func(key string) error{
			"put":      func(key string) error { return putEmpty(key) },
			"siblings": func(key string) error { return errors.Join(putEmpty(key, beside), putEmpty(key, beside)) },
			"update": func(key string) error {
				_, err := db.Update(ctx, key, func(it kvstore.Item) ([]byte, error) { return it.Value, nil }, kvstore.TTL(time.Hour))
				return err
			},
		} {
			for way, m := range map[string]kvstore.Mergeable{"node": db, "client": c.Client(nil)} {
				key := how + way
				require.NoError(c.T, errors.Join(empty(key+"n"), empty(key+"s"), empty(key+"m")))
				it, err := db.Get(ctx, key+"n")
				require.NoError(c.T, err)
				require.Empty(c.T, it.Value)
				counter, set, field := m.Counter(key+"n"), m.Set(key+"s"), m.Map(key+"m").Counter("milk")
				for want := range 2 {
					require.EqualValues(c.T, want, sim.ReadCounter(c.T, counter), key)
					require.EqualValues(c.T, want, sim.ReadCounter(c.T, field), key)
					elements, err := set.Elements(ctx)
					require.NoError(c.T, err, key)
					require.Len(c.T, elements, want, key)
					require.NoError(c.T, errors.Join(counter.Add(ctx, 1), set.Add(ctx, "a"), field.Add(ctx, 1)), key)
				}
			}
		}

		// One that is written concurrently does not hide the counter, also from those who write it back.
		require.NoError(c.T, errors.Join(db.Counter("n").Add(ctx, 5), putEmpty("n", beside)))
		it, err := db.Get(ctx, "n")
		require.NoError(c.T, err)
		require.True(c.T, crdt.Encoded(it.Value))
		require.EqualValues(c.T, 5, sim.ReadCounter(c.T, db.Counter("n")))
	})
}

// TestCounterWithTheLastStamp: a Put of such bytes makes later changes fail, and not panic.
func TestCounterWithTheLastStamp(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{}, func(t *testing.T, c *kvtest.Cluster) {
		state, err := crdt.State{}.Apply(crdt.Mutation{Kind: crdt.CounterKind, Delta: 1}, paxos.WriteIDForBallot(math.MaxUint64))
		require.NoError(t, err)
		put(t, db(c, 0), "key", string(state.Append(nil)))
		require.ErrorIs(t, db(c, 0).Counter("key").Add(ctx, 1), kvstore.ErrWrongType)
		require.Error(t, db(c, 0).Counter("key").Add(ctx, 1, kvstore.One))
	})
}

func TestPlainNumberIsACounter(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{}, func(t *testing.T, c *kvtest.Cluster) {
		put(t, db(c, 0), "n", "41000")
		n := db(c, 1).Counter("n")
		require.Equal(t, int64(41000), sim.ReadCounter(t, n))
		require.ErrorIs(t, n.Add(ctx, 1, kvstore.One), kvstore.ErrWrongType)
		require.ErrorIs(t, n.Add(ctx, math.MaxInt64), kvstore.ErrOverflow)
		_, err := db(c, 1).Map("n").Counter("field").Value(ctx)
		require.ErrorIs(t, err, kvstore.ErrWrongType)
		for range 2 {
			count, err := n.AddAndGet(ctx, 1, kvstore.RequestID("once"))
			require.NoError(t, err)
			require.Equal(t, int64(41001), count)
		}
		require.NoError(t, n.Add(ctx, 1, kvstore.One))
		require.Equal(t, int64(41002), sim.ReadCounter(t, n, kvstore.All))

		for _, text := range []string{"007", "+7", "-0", "7.0", "7\n", "9223372036854775808"} {
			put(t, db(c, 0), "n", text)
			require.ErrorIs(t, n.Add(ctx, 1), kvstore.ErrWrongType, text)
			_, err := n.Value(ctx)
			require.ErrorIs(t, err, kvstore.ErrWrongType, text)
		}
	})
}
