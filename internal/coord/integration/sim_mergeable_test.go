//go:build system || invariants

package integration_test

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// counterStorm has clients count through all nodes in a storm, each request again until it
// succeeds, with its id or without, and gives by how much the counts are wrong.
func counterStorm(t *testing.T, seed uint64, ids bool) (wrong int64) {
	var mu sync.Mutex
	sums := map[string]int64{}
	counter := func(db *kvstore.DB, key string) kvstore.Counter {
		if key == "field" {
			return db.Map("map").Counter(key)
		}
		return db.Counter(key)
	}
	set := func(o *kvstore.Options) {
		if seed%2 == 0 {
			o.Read, o.Write = kvstore.One, kvstore.One // so that every part of a partition counts
		}
	}
	mergeableStorm(t, seed, 8*time.Second, set, 5, func(_ *kvtest.Cluster, client, i int, draw *rand.Rand) func(db *kvstore.DB) error {
		key := []string{"a", "b", "c", "field"}[draw.IntN(4)]
		delta := draw.Int64N(200) - 50
		mu.Lock()
		sums[key] += delta
		mu.Unlock()
		var opts []kvstore.CounterOption
		if ids {
			opts = append(opts, kvstore.RequestID(fmt.Sprint(client, "/", i)))
		}
		return func(db *kvstore.DB) error { return counter(db, key).Add(ctx, delta, opts...) }
	}, func(c *kvtest.Cluster) {
		for key, sum := range sums {
			for i := range c.Nodes() {
				n := insist(c, i, func(db *kvstore.DB) (int64, error) { return counter(db, key).Value(ctx, kvstore.All) })
				wrong += max(n-sum, sum-n)
			}
		}
	})
	return wrong
}

// TestSimCounter: what all nodes count adds up exactly, through partitions, crashes,
// loss and duplicates, each request again until it succeeds.
//
//	go test -tags=system ./internal/coord/integration -run TestSimCounter -kvtest.seeds 1000
func TestSimCounter(t *testing.T) {
	sim.ManySeeds(t, 12, func(t *testing.T, seed uint64) {
		require.Zero(t, counterStorm(t, seed, true))
	})
}

// TestSimCounterWithout: it does not without request ids, nor if the changes of a key
// do not take turns at their coordinator.
func TestSimCounterWithout(t *testing.T) {
	t.Run("ids", func(t *testing.T) {
		for seed := uint64(1); ; seed++ {
			require.Less(t, seed, uint64(20))
			if counterStorm(t, seed, false) > 0 {
				t.Log("seen with seed", seed)
				return
			}
		}
	})
	t.Run("turns", func(t *testing.T) {
		for _, locks := range []bool{true, false} {
			if !locks {
				sim.DisableRule(t, defences.CausalChainKeyLocks)
			}
			sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
				c.Ready()
				sim.AwaitMembers(c, 3)
				var wg sync.WaitGroup
				for i := range 30 {
					wg.Go(func() {
						db := c.Node(i % 3).DB()
						require.NoError(c.T, db.Counter("n").Add(ctx, 1, kvstore.LocalQuorum)) // which is causal
						require.NoError(c.T, db.Set("s").Add(ctx, fmt.Sprint(i), kvstore.LocalQuorum))
					})
				}
				wg.Wait()
				n, err := c.Node(0).DB().Counter("n").Value(ctx)
				require.NoError(c.T, err)
				require.Equal(c.T, locks, n == 30)
				s, err := c.Node(0).DB().Set("s").Elements(ctx)
				require.NoError(c.T, err)
				require.Equal(c.T, locks, len(s) == 30)
			})
		}
	})
}

// TestSimCounterOnce: without faults that fail a call, each Add counts once, also without an
// id, whatever the network duplicates.
func TestSimCounterOnce(t *testing.T) {
	sim.RunFewSeeds(t, 3, func(t *testing.T, seed uint64) {
		sim.Run(t, seed, &kvtest.Options{Duplicate: 0.3}, func(c *kvtest.Cluster) {
			c.Ready()
			sim.AwaitMembers(c, 3)
			var wg sync.WaitGroup
			for i := range 6 {
				wg.Go(func() {
					for range 20 {
						require.NoError(c.T, c.Node(i%3).DB().Counter("n").Add(ctx, 1))
					}
				})
			}
			wg.Wait()
			require.Equal(c.T, int64(120), sim.ReadCounter(c.T, c.Node(0).DB().Counter("n")))
		})
	})
}

// A setCall is one attempt to put a value.
type setCall struct {
	element    string
	start, end time.Duration
	acked      bool // else it may have happened, until end
}

// TestSimRegister: in a storm, a value that was put after all others were is the only
// one, and one is gone that somebody put after it.
//
//	go test -tags=system ./internal/coord/integration -run TestSimRegister -kvtest.seeds 1000
func TestSimRegister(t *testing.T) {
	const registers = 4
	last, gone, runs := 0, 0, 0
	sim.ManySeeds(t, 6, func(t *testing.T, seed uint64) {
		var mu sync.Mutex
		calls := map[string][]setCall{} // of each register
		register := func(db *kvstore.DB, name string) kvstore.Register { return db.Map("map").Register(name) }
		mergeableStorm(t, seed, 8*time.Second, nil, 4, func(c *kvtest.Cluster, client, i int, draw *rand.Rand) func(db *kvstore.DB) error {
			name, tries := fmt.Sprint(draw.IntN(registers)), 0
			return func(db *kvstore.DB) error {
				tries++
				call := setCall{element: fmt.Sprint(client, i, tries), start: c.Now()}
				err := register(db, name).Put(ctx, []byte(call.element))
				if call.end, call.acked = c.Now(), err == nil; !call.acked {
					call.end = call.start + 4*time.Second
				}
				if kvstore.OutcomeOf(err) != kvstore.NotApplied {
					mu.Lock()
					calls[name] = append(calls[name], call)
					mu.Unlock()
				}
				return err
			}
		}, func(c *kvtest.Cluster) {
			runs++
			for name, calls := range calls {
				values := insist(c, 0, func(db *kvstore.DB) ([][]byte, error) { return register(db, name).Values(ctx) })
				for _, p := range calls {
					there := slices.ContainsFunc(values, func(v []byte) bool { return string(v) == p.element })
					switch {
					case p.acked && !slices.ContainsFunc(calls, func(o setCall) bool { return o != p && (o.end >= p.start || !o.acked) }):
						last++
						require.True(c.T, there && len(values) == 1, "put %+v, there are %q", p, values)
					case p.acked && slices.ContainsFunc(calls, func(o setCall) bool { return o.acked && o.start > p.end }):
						gone++
						require.False(c.T, there, "put %+v, there are %q", p, values)
					}
				}
			}
		})
	})
	t.Log("the last and gone:", last, gone)
	if runs > 5 { // not a replay of a few
		require.NotZero(t, gone)
	}
}

// TestSimMergeablePartition: both sides of a partition change a counter, a set and a
// map; what they did comes together, and the next change stores it as one.
func TestSimMergeablePartition(t *testing.T) {
	o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) {
		o.Read, o.Write, o.MaxValueBytes = kvstore.One, kvstore.One, 1000
	}}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		c.Ready()
		sim.AwaitMembers(c, 3)
		db := func(i int) *kvstore.DB { return c.Node(i).DB() }
		ok := func(errs ...error) {
			c.T.Helper()
			for _, err := range errs {
				require.NoError(c.T, err)
			}
		}
		large := func(s string) string { return strings.Repeat(s, 600) }
		gone := crdt.Field{Name: "gone", Kind: crdt.CounterKind}
		ok(db(0).Counter("n").Add(ctx, 1), db(0).Set("s").Update(ctx, []string{"x", "y", "z"}, nil),
			db(0).Map("m").Register("r").Put(ctx, []byte("old")), db(0).Map("m").Counter("gone").Add(ctx, 1), db(0).Map("m").Set("tags").Add(ctx, "t"),
			db(0).Counter("over").Add(ctx, math.MaxInt64-1))
		c.Settle()
		c.Partition([]int{0}, []int{1, 2})
		time.Sleep(20 * time.Second) // until both sides have given each other up
		ok(db(0).Counter("n").Add(ctx, 10), db(0).Set("s").Update(ctx, []string{"left"}, []string{"x", "y"}),
			db(0).Map("m").Register("r").Put(ctx, []byte("left")), db(0).Map("m").Remove(ctx, gone), db(0).Map("m").Set("tags").Remove(ctx, "t"),
			db(0).Set("large").Add(ctx, large("a")), db(0).Counter("over").Add(ctx, 1), db(0).Counter("twice").Add(ctx, 5, kvstore.RequestID("r")))
		ok(db(1).Counter("n").Add(ctx, 100), db(2).Counter("n").Add(ctx, -1000), db(1).Set("s").Update(ctx, []string{"right", "y"}, []string{"z"}),
			db(2).Map("m").Register("r").Put(ctx, []byte("right")), db(1).Map("m").Set("tags").Add(ctx, "u"),
			db(1).Set("large").Add(ctx, large("b")), db(2).Counter("over").Add(ctx, 1), db(1).Counter("twice").Add(ctx, 5, kvstore.RequestID("r")), db(2).Counter("twice").Add(ctx, 5, kvstore.RequestID("r")))
		c.Heal()
		c.Settle()
		for i := range 3 {
			require.Equal(c.T, int64(-889), sim.ReadCounter(c.T, db(i).Counter("n"), kvstore.All))
			require.Equal(c.T, int64(5), sim.ReadCounter(c.T, db(i).Counter("twice"), kvstore.All))
			require.Equal(c.T, []string{"left", "right", "y"}, elements(c.T, db(i).Set("s"), kvstore.All))
			require.Equal(c.T, []string{"u"}, elements(c.T, db(i).Map("m").Set("tags"), kvstore.All))
			values, err := db(i).Map("m").Register("r").Values(ctx, kvstore.All)
			ok(err)
			require.ElementsMatch(c.T, []string{"left", "right"}, []string{string(values[0]), string(values[1])})
			state, err := db(i).Map("m").State(ctx, kvstore.All)
			ok(err)
			require.NotContains(c.T, state.Fields(), gone)
			_, err = db(i).Counter("over").Value(ctx, kvstore.All)
			require.ErrorIs(c.T, err, kvstore.ErrOverflow)
			it, err := db(i).Get(ctx, "n", kvstore.All)
			ok(err)
			require.Len(c.T, it.Siblings(), 2)
			s, err := crdt.Decode(it.Value)
			ok(err)
			n, err := s.Count()
			ok(err)
			require.Equal(c.T, int64(-889), n, "a read shows what was merged")
		}
		// What is too large together can be read, and made smaller.
		require.Equal(c.T, []string{large("a"), large("b")}, elements(c.T, db(2).Set("large"), kvstore.All))
		require.ErrorIs(c.T, db(2).Set("large").Add(ctx, "c"), kvstore.ErrValueTooLarge)
		ok(db(2).Set("large").Remove(ctx, large("a")), db(2).Set("large").Add(ctx, "c"))
		require.Equal(c.T, []string{large("b"), "c"}, elements(c.T, db(2).Set("large"), kvstore.All))

		ok(db(0).Counter("over").Add(ctx, -1), db(1).Counter("n").Add(ctx, 0), db(2).Map("m").Register("r").Put(ctx, []byte("one")))
		require.Equal(c.T, int64(math.MaxInt64), sim.ReadCounter(c.T, db(2).Counter("over"), kvstore.All))
		it, err := db(2).Get(ctx, "n", kvstore.All)
		ok(err)
		require.Nil(c.T, it.Siblings(), "a change stores what was merged")
		values, err := db(0).Map("m").Register("r").Values(ctx, kvstore.All)
		ok(err)
		require.Len(c.T, values, 1)
	})
}

// TestSimMergeableAfterDelete: a change that is coordinated by an owner which missed an
// acknowledged Delete, or Remove, starts from nothing all the same.
func TestSimMergeableAfterDelete(t *testing.T) {
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Ready()
		sim.AwaitMembers(c, 3)
		c.Settle()
		first := sim.OwnersOf(c, "n")[0]
		other := c.Node((first + 1) % 3).DB()
		require.NoError(c.T, other.Counter("n").Add(ctx, 100, kvstore.All))
		c.Cut(first, (first+1)%3) // what it is told arrives nowhere, and it is told nothing
		c.Cut((first+1)%3, first)
		c.Cut((first+2)%3, first)
		require.NoError(c.T, other.Delete(ctx, "n"))
		c.Heal()
		time.Sleep(time.Millisecond)
		require.NoError(c.T, other.Counter("n").Add(ctx, 1))
		for i := range 3 {
			require.Equal(c.T, int64(1), sim.ReadCounter(c.T, c.Node(i).DB().Counter("n")))
		}
	})
}

// sizes are those of what grows with the actors that changed it: a version's text, and the
// values of what merges by itself.
type sizes struct{ version, counter, set, fields int }

func (s *sizes) most(t sizes) {
	s.version, s.counter, s.set, s.fields = max(s.version, t.version), max(s.counter, t.counter), max(s.set, t.set), max(s.fields, t.fields)
}

// changes makes one change of each kind through a node, and gives the sizes then.
func changes(c *kvtest.Cluster, node int) (s sizes) {
	c.T.Helper()
	do := func(change func(db *kvstore.DB) error) {
		insist(c, node, func(db *kvstore.DB) (bool, error) { return true, change(db) })
	}
	do(func(db *kvstore.DB) error {
		it, err := db.Update(ctx, "updated", func(kvstore.Item) ([]byte, error) { return []byte("x"), nil })
		s.version = len(it.Version.String())
		return err
	})
	do(func(db *kvstore.DB) error { return db.Counter("counter").Add(ctx, 1) })
	do(func(db *kvstore.DB) error { return db.Set("set").Update(ctx, []string{"a", "b"}, []string{"c"}) })
	do(func(db *kvstore.DB) error { return db.Map("map").Counter("x").Add(ctx, 1) })
	do(func(db *kvstore.DB) error { return db.Map("map").Register("y").Put(ctx, []byte("v")) })
	for key, size := range map[string]*int{"counter": &s.counter, "set": &s.set, "map": &s.fields} {
		*size = len(insist(c, node, func(db *kvstore.DB) (kvstore.Item, error) { return db.Get(ctx, key) }).Value)
	}
	return s
}

// TestSimRestartsLeaveNothing: nodes that start again and again leave nothing behind in what
// they change, but for a few rounds; counts are exact, and all hold the same.
func TestSimRestartsLeaveNothing(t *testing.T) {
	effort.SkipInQuickRun(t)
	for _, nodes := range []int{1, 3} {
		t.Run(fmt.Sprint(nodes, " nodes"), func(t *testing.T) {
			sim.Run(t, 1, &kvtest.Options{Nodes: nodes}, func(c *kvtest.Cluster) {
				sim.AwaitMembers(c, nodes)
				c.Settle()
				first := changes(c, 0)
				const starts = 100
				var early, late sizes
				for i := range starts {
					node := i % nodes
					c.Stop(node)
					c.Restart(node)
					c.Settle()
					s := changes(c, node)
					if i < starts/2 {
						early.most(s)
					} else {
						late.most(s)
					}
					time.Sleep(20 * time.Second)
				}
				c.T.Logf("first %+v, at most %+v and %+v", first, early, late)
				time.Sleep(sim.TwoRounds)
				last := changes(c, 0)
				c.T.Logf("after two rounds %+v", last)
				for _, s := range [][3]int{{first.version, early.version, late.version}, {first.counter, early.counter, late.counter}, {first.set, early.set, late.set}, {first.fields, early.fields, late.fields}} {
					require.LessOrEqual(c.T, s[2], 3*s[0])
					require.LessOrEqual(c.T, s[2], s[1]+5, "a higher count takes more bytes")
				}
				require.LessOrEqual(c.T, last.version, first.version)
				require.LessOrEqual(c.T, last.counter, first.counter+5)
				require.LessOrEqual(c.T, last.fields, first.fields+5)
				for i := range nodes {
					require.Equal(c.T, int64(starts+2), insist(c, i, func(db *kvstore.DB) (int64, error) { return db.Counter("counter").Value(ctx, kvstore.All) }))
				}
			})
		})
	}
}

// TestSimCountsTakenOver: what nodes count adds up exactly while they crash, lose touch
// and come back, with rounds between, after which one of them takes over what the others'
// former lives have counted; all hold the same then, and hardly more than at first. Some
// clients are content with the owners in their data centre, where another owner counts.
//
//	go test -tags=system ./internal/coord/integration -run TestSimCountsTakenOver -kvtest.seeds 1000
func TestSimCountsTakenOver(t *testing.T) {
	effort.SkipInQuickRun(t)
	sim.ManySeeds(t, 6, func(t *testing.T, seed uint64) {
		lose := seed%3 == 0
		o := &kvtest.Options{Nodes: 3, Loss: 0.02, Duplicate: 0.02, LoseDisks: lose, Configure: func(i int, o *kvstore.Options) {
			o.MaxRequest, o.MemoryBytes = 2*time.Second, 1<<20
			if !lose {
				o.Read = kvstore.One // so that every part of a partition counts
			}
			if seed%2 == 0 && i > 0 {
				o.DataCenter = "far"
			}
		}}
		sim.Run(t, seed, o, func(c *kvtest.Cluster) {
			sim.AwaitMembers(c, 3)
			c.Settle()
			var sum [2]atomic.Int64
			var wg sync.WaitGroup
			over := make(chan struct{})
			for client := range 3 {
				wg.Go(func() {
					draw := rand.New(rand.NewPCG(c.Seed, uint64(client)))
					pause := func() { time.Sleep(time.Duration(draw.ExpFloat64() * float64(500*time.Millisecond))) }
					for i := 0; !sim.IsClosed(over); i++ {
						pause()
						id, delta, field := kvstore.RequestID(fmt.Sprint(client, "/", i)), draw.Int64N(200)-50, draw.IntN(2)
						sum[field].Add(delta)
						level := kvstore.Quorum
						if !lose { // else what one owner has acknowledged may be gone
							level = []kvstore.Consistency{kvstore.Quorum, kvstore.LocalQuorum, kvstore.One, kvstore.One}[draw.IntN(4)]
						}
						for try(c, draw.IntN(3), func(db *kvstore.DB) error {
							if field == 1 {
								return db.Map("map").Counter("field").Add(ctx, delta, id, level)
							}
							return db.Counter("counter").Add(ctx, delta, id, level)
						}) != nil {
							pause()
						}
					}
				})
			}
			for range 6 {
				c.Storm(8 * time.Second)
				time.Sleep(time.Duration(20+seed%25) * time.Second)
			}
			close(over)
			wg.Wait()
			c.Settle()
			time.Sleep(2 * sim.TwoRounds)
			for i := range 3 {
				for field := range sum {
					n := insist(c, i, func(db *kvstore.DB) (int64, error) {
						if field == 1 {
							return db.Map("map").Counter("field").Value(ctx, kvstore.All)
						}
						return db.Counter("counter").Value(ctx, kvstore.All)
					})
					require.Equal(c.T, sum[field].Load(), n, "node %d, field %d", i, field)
				}
			}
			sim.RequireSameRecords(c, 0, 1)
			sim.RequireSameRecords(c, 0, 2)
		})
	})
}

// TestSimCountsTakenOverLate: an owner loses its newest count, as its disk is a stale copy, and
// gets well while the one is away that is to take over what its former life counted. That one
// hears late of the lost count, from a hint, and does not count twice what came before it.
func TestSimCountsTakenOverLate(t *testing.T) {
	effort.SkipInQuickRun(t)
	o := &kvtest.Options{Nodes: 6, Configure: func(_ int, o *kvstore.Options) { o.N, o.MaxRequest, o.Read = 5, time.Minute, kvstore.One }}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 6)
		c.Settle()
		owners := sim.OwnersOf(c, "counter")
		away, loses, rest := owners[0], owners[1], owners[2:]
		keeps := 15 - away - loses - rest[0] - rest[1] - rest[2] // hints: it is no owner
		add := func(node int, n int64, level kvstore.Consistency) {
			c.T.Helper()
			require.NoError(c.T, c.Node(node).DB().Counter("counter").Add(ctx, n, level))
		}
		c.Partition([]int{away})
		add(loses, 100, kvstore.Quorum)
		c.Heal()
		time.Sleep(100 * time.Second) // a horizon passes that
		old := c.Node(loses).Disk().CrashSynced()
		time.Sleep(10 * time.Second)
		sim.PutTestValue(c, loses, "later", 1)
		time.Sleep(5 * time.Second) // the others know that there was more
		c.Partition([]int{loses, keeps}, rest, []int{away})
		time.Sleep(20 * time.Second) // they take each other for dead
		add(loses, 10, kvstore.One)
		require.Eventually(c.T, func() bool { return sim.Status(c, keeps).Members[away].Kept.Hints > 0 }, time.Minute, time.Second)
		c.Crash(loses)
		c.PutDisk(loses, old)
		c.Heal()
		c.Partition([]int{keeps}, []int{away})
		c.Restart(loses)
		time.Sleep(10 * time.Second)
		require.NotZero(c.T, c.Node(loses).DB().Metrics().Damages)
		c.Heal()
		c.Partition([]int{keeps})
		before := probe.HorizonOf(c.Node(away).DB(), "counter").Recorded
		require.Eventually(c.T, func() bool {
			for _, i := range owners {
				_ = probe.RunTombstoneGCRounds(c.Node(i).DB()) // some keys have the other node as an owner
			}
			return probe.HorizonOf(c.Node(away).DB(), "counter").Recorded > before
		}, 20*time.Second, time.Second)
		add(away, 1, kvstore.One)
		time.Sleep(time.Second)
		c.Heal()
		time.Sleep(2 * sim.TwoRounds)
		for _, i := range owners {
			n, err := c.Node(i).DB().Counter("counter").Value(ctx, kvstore.All)
			require.NoError(c.T, err)
			require.Equal(c.T, int64(111), n)
		}
	})
}
