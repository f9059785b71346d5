package nodetest

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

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
	effort.Long(t)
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
//	go test ./internal/test/nodetest -run TestSimCountsTakenOver -seeds 1000
func TestSimCountsTakenOver(t *testing.T) {
	effort.Long(t)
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
					for i := 0; !sim.Closed(over); i++ {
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
			sim.RequireSame(c, 0, 1)
			sim.RequireSame(c, 0, 2)
		})
	})
}

// TestSimCountsTakenOverLate: an owner loses its newest count, as its disk is an older copy, and
// gets well while the one is away that is to take over what its former life counted. That one
// hears late of the lost count, from a hint, and does not count twice what came before it.
func TestSimCountsTakenOverLate(t *testing.T) {
	effort.Long(t)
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
		sim.Put(c, loses, "later", 1)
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
				_ = probe.DriveRounds(c.Node(i).DB()) // some keys have the other node as an owner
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
