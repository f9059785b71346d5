//go:build system || invariants

package integration_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/check"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/ring"
)

// meet has a node come across its damaged tables, through reads of its own copy.
func meet(c *kvtest.Cluster, node, keys int) {
	c.T.Helper()
	for i := range keys {
		key := fmt.Sprint("key", i)
		_, _ = c.Node(node).Get(ctx, key, kvstore.One)
	}
	for start := c.Now(); c.Node(node).DB().Metrics().Damages == 0; time.Sleep(10 * time.Millisecond) {
		if c.Now()-start > 10*time.Second {
			c.T.Fatal("no damage was met")
		}
	}
}

// fillTables writes keys, some of them again and some deleted, into tables of all nodes.
func fillTables(c *kvtest.Cluster, keys int) {
	c.T.Helper()
	sim.AwaitMembers(c, len(c.Nodes()))
	c.Settle()
	for round := range 2 {
		for i := range keys {
			if (i+round)%3 == 0 {
				continue
			}
			node, key := c.Node(i%3), fmt.Sprint("key", i)
			if round == 1 && i%5 == 0 {
				require.NoError(c.T, node.Delete(ctx, key))
			} else {
				sim.PutTestValue(c, i%3, key, keys*round+i)
			}
		}
		time.Sleep(time.Second)
		sim.Flush(c, 0, 1, 2)
	}
}

// TestSimDamagedTable: bits of a table flip at one of three nodes while clients write.
// Nobody reads anything wrong or nothing from it; the node gets the data back from the
// others, and from then on counts again.
func TestSimDamagedTable(t *testing.T) {
	effort.SkipInQuickRun(t)
	sim.RunFewSeeds(t, 3, func(t *testing.T, seed uint64) {
		sim.Run(t, seed, nil, func(c *kvtest.Cluster) {
			const keys = 60
			fillTables(c, keys)
			before := sim.LocalRecords(c, 0)
			require.Equal(c.T, before, sim.LocalRecords(c, 1))
			w := &sim.RandomClients{C: c, Keys: keys / 4, Nodes: []int{0, 1, 2}, ThinkTime: 20 * time.Millisecond}
			w.Start(4)
			defer w.Stop()
			for _, name := range sim.TableFilePaths(c, 1) {
				sim.CorruptFile(c, 1, name)
			}
			actor := probe.CausalActor(c.Node(1).DB())
			meet(c, 1, keys)
			require.NotEqual(c.T, actor, probe.CausalActor(c.Node(1).DB()), "dots of it may be lost")
			time.Sleep(30 * time.Second)
			w.Stop()
			sim.AwaitDataRecovered(c, time.Minute)
			m := c.Node(1).DB().Metrics()
			require.NotZero(c.T, m.Damages)
			require.NotZero(c.T, m.Healed)
			sim.AwaitConvergence(c, time.Minute)
			c.Check()
			c.Crash(1) // its own state was in the same tables, and is written again
			c.Restart(1)
			c.Settle()
			c.Check()
		})
	})
}

// TestSimDamagedAtRest: the same without any client after the damage. It is found by
// reading the tables in the background, and survives a restart before it is recovered.
func TestSimDamagedAtRest(t *testing.T) {
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		fillTables(c, 60)
		before := sim.LocalRecords(c, 1)
		for _, name := range sim.TableFilePaths(c, 1) {
			sim.CorruptFile(c, 1, name)
		}
		for start := c.Now(); sim.CountIncompletePartitions(c) == 0; time.Sleep(time.Second) {
			require.Less(c.T, c.Now()-start, 2*time.Hour)
		}
		c.Partition([]int{1}) // from which nothing comes back
		time.Sleep(time.Minute)
		require.NotZero(c.T, sim.CountIncompletePartitions(c))
		c.Crash(1)
		c.Restart(1)
		time.Sleep(time.Minute)
		require.NotZero(c.T, sim.CountIncompletePartitions(c))
		c.Heal()
		c.Settle()
		sim.AwaitDataRecovered(c, time.Minute)
		require.Equal(c.T, before, sim.LocalRecords(c, 1))
		c.Check()
	})
}

// TestSimLostTable: table files are gone when a node starts, also those with the node's
// own state.
func TestSimLostTable(t *testing.T) {
	sim.RunFewSeeds(t, 6, func(t *testing.T, seed uint64) {
		sim.Run(t, seed, nil, func(c *kvtest.Cluster) {
			fillTables(c, 60)
			c.Stop(2)
			names := sim.TableFilePaths(c, 2)
			draw := rand.New(rand.NewPCG(seed, 7))
			lost := names[draw.IntN(len(names))]
			if seed%2 == 0 {
				lost = names[len(names)/2-1] // with the node's own state
			}
			require.NoError(c.T, c.Node(2).Disk().Remove(lost))
			c.Restart(2)
			c.Settle()
			require.NotZero(c.T, sim.CountIncompletePartitions(c))
			sim.AwaitDataRecovered(c, 2*time.Minute)
			sim.AwaitConvergence(c, time.Minute)
			c.Check()
		})
	})
}

// TestSimDamagedAndApart: while one owner is damaged and another one is away, a quorum
// read fails rather than count either.
func TestSimDamagedAndApart(t *testing.T) {
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		const keys = 30
		fillTables(c, keys)
		for _, name := range sim.TableFilePaths(c, 1) {
			sim.CorruptFile(c, 1, name)
		}
		meet(c, 1, keys)
		c.Partition([]int{2})
		time.Sleep(10 * time.Second)
		for i := range keys {
			_, err := c.Node(0).Get(ctx, fmt.Sprint("key", i))
			require.Error(c.T, err)
			require.False(c.T, errors.Is(err, kvstore.ErrNotFound), "%v", err)
			e, err := c.Node(0).DB().Explain(ctx, fmt.Sprint("key", i))
			require.NoError(c.T, err)
			require.Equal(c.T, "damaged", stateOf(e, "n1"))
		}
		_, err := c.Node(1).Get(ctx, "key1", kvstore.One)
		require.NoError(c.T, err, "another owner has it")
		c.Heal()
		c.Settle()
		sim.AwaitDataRecovered(c, time.Minute)
		c.Check()
	})
}

// TestSimDamagedExchange: what a damaged owner lacks is not sent to it with each routine
// exchange, for as long as it cannot recover.
func TestSimDamagedExchange(t *testing.T) {
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		const keys = 300
		fillTables(c, keys)
		for _, name := range sim.TableFilePaths(c, 1) {
			sim.CorruptFile(c, 1, name)
		}
		meet(c, 1, keys)
		c.Partition([]int{2}) // without it node 1 cannot recover
		time.Sleep(30 * time.Second)
		before := [2]kvstore.Metrics{c.Node(0).DB().Metrics(), c.Node(1).DB().Metrics()}
		time.Sleep(time.Minute)
		require.NotZero(c.T, sim.CountIncompletePartitions(c))
		for i, b := range before {
			m := c.Node(i).DB().Metrics()
			require.NotEqual(c.T, b.Exchanges, m.Exchanges)
			require.Equal(c.T, b.ExchangedSent+b.ExchangedReceived, m.ExchangedSent+m.ExchangedReceived)
			require.Less(c.T, (m.ExchangeBytes-b.ExchangeBytes)/(m.Exchanges-b.Exchanges), uint64(4<<10), "bytes of an exchange")
		}
		c.Heal()
		c.Settle()
		sim.AwaitDataRecovered(c, time.Minute)
		c.Check()
	})
}

func stateOf(e kvstore.Explanation, node string) string {
	for _, r := range e.Replicas {
		if r.Node == node {
			return r.State
		}
	}
	return ""
}

// TestSimTwoDamaged: two of three owners lose different tables. What any owner has left
// is on all of them in the end.
func TestSimTwoDamaged(t *testing.T) {
	sim.RunFewSeeds(t, 2, func(t *testing.T, seed uint64) {
		sim.Run(t, seed, nil, func(c *kvtest.Cluster) {
			const keys = 60
			fillTables(c, keys)
			before := sim.LocalRecords(c, 0)
			one, two := sim.TableFilePaths(c, 1), sim.TableFilePaths(c, 2)
			sim.CorruptFile(c, 1, one[0])
			sim.CorruptFile(c, 2, two[len(two)-1])
			meet(c, 1, keys)
			meet(c, 2, keys)
			sim.AwaitDataRecovered(c, 2*time.Minute)
			sim.AwaitConvergence(c, time.Minute)
			for i := range c.Nodes() {
				require.Equal(c.T, before, sim.LocalRecords(c, i))
			}
			c.Check()
		})
	})
}

// TestSimAllDamaged: where no owner has a whole copy a read says that data was lost, not
// that there is none.
func TestSimAllDamaged(t *testing.T) {
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		const keys = 10
		fillTables(c, keys)
		for i := range c.Nodes() {
			for _, name := range sim.TableFilePaths(c, i) {
				sim.CorruptFile(c, i, name)
			}
		}
		meet(c, 0, keys)
		time.Sleep(time.Minute)
		for i := range keys {
			key := fmt.Sprint("key", i)
			_, err := c.Node(i%3).Get(ctx, key)
			require.ErrorIs(c.T, err, kvstore.ErrDataLoss)
			_, err = c.Node(i%3).DB().Put(ctx, key, []byte("v"), kvstore.Replaces(kvstore.Version{}))
			allDamaged(c, err)
			require.Equal(c.T, kvstore.NotApplied, kvstore.OutcomeOf(err))
			require.False(c.T, kvstore.Retryable(err))
		}
		for it, err := range c.Node(0).Scan(ctx) {
			require.False(c.T, it.Found())
			allDamaged(c, err)
		}
	})
}

// TestSimDamagedBesideSilent: a read that cannot succeed does not wait for a silent owner just to learn whether its copy
// is damaged too.
func TestSimDamagedBesideSilent(t *testing.T) {
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		fillTables(c, 10)
		c.Freeze(2, time.Minute)
		for i := range 2 {
			for _, name := range sim.TableFilePaths(c, i) {
				sim.CorruptFile(c, i, name)
			}
		}
		began := c.Now()
		_, err := c.Node(0).Get(ctx, "key0")
		require.ErrorIs(c.T, err, kvstore.ErrPartial)
		require.Less(c.T, c.Now()-began, time.Second)
	})
}

// TestSimDamagedBesideSlow: it does wait for an owner whose disk is merely slow, so that the error says that data was lost.
func TestSimDamagedBesideSlow(t *testing.T) {
	for slow := range 2 { // the coordinator's own disk, and another's
		var delay atomic.Int64
		o := &kvtest.Options{Configure: func(i int, o *kvstore.Options) {
			if i == slow {
				sim.DelayTableReads(o, &delay)
			}
		}}
		sim.Run(t, 1, o, func(c *kvtest.Cluster) {
			fillTables(c, 10)
			for i := range c.Nodes() {
				for _, name := range sim.TableFilePaths(c, i) {
					sim.CorruptFile(c, i, name)
				}
			}
			delay.Store(int64(700 * time.Millisecond))
			_, err := c.Node(0).Get(ctx, "key0")
			require.ErrorIs(c.T, err, kvstore.ErrDataLoss)
			delay.Store(0)
		})
	}
}

// allDamaged requires an error that names three replicas, all damaged.
func allDamaged(c *kvtest.Cluster, err error) {
	c.T.Helper()
	require.ErrorIs(c.T, err, kvstore.ErrDataLoss)
	var q *kvstore.QuorumError
	require.ErrorAs(c.T, err, &q)
	require.Len(c.T, q.Replicas, 3)
	for _, r := range q.Replicas {
		require.ErrorContains(c.T, r.Err, "copy damaged")
	}
}

// TestSimLossElsewhere: what is damaged in one data centre is not lost while another one
// has it, and calls that ask the first one only do not say so.
func TestSimLossElsewhere(t *testing.T) {
	o := &kvtest.Options{Nodes: 4, Configure: func(i int, o *kvstore.Options) { o.N, o.DataCenter = 4, fmt.Sprint("dc", i/2) }}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 4)
		c.Settle()
		sim.PutTestValue(c, 0, "key", 1)
		for i := range 2 {
			_, err := probe.MarkPartitionLost(c.Node(i).DB(), "key")
			require.NoError(c.T, err)
		}
		_, read := c.Node(0).Get(ctx, "key", kvstore.LocalQuorum)
		_, wrote := c.Node(0).Put(ctx, "key", check.NewTestValue("key", 2, 80), kvstore.Replaces(kvstore.Version{}), kvstore.LocalQuorum)
		var scanned error
		for _, scanned = range c.Node(0).Scan(ctx, kvstore.LocalQuorum) {
		}
		for _, err := range []error{read, wrote, scanned} {
			require.Error(c.T, err)
			require.NotErrorIs(c.T, err, kvstore.ErrDataLoss)
			require.True(c.T, kvstore.Retryable(err))
		}
		_, err := c.Node(2).Get(ctx, "key", kvstore.LocalQuorum)
		require.NoError(c.T, err)
	})
}

// TestSimScanPastLoss: a scan says what no owner can read, and goes on behind it; also one
// that begins anew with a Cursor before that. What one owner cannot read the others give.
func TestSimScanPastLoss(t *testing.T) {
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		c.Settle()
		var keys []string
		for i := range 300 {
			keys = append(keys, fmt.Sprint("key", i))
			sim.PutTestValue(c, i%3, keys[i], i)
		}
		scan := func(from kvstore.Cursor) (got []string, losses, before int) {
			for it, err := range c.Node(0).Scan(ctx, from) {
				if err != nil {
					allDamaged(c, err)
					losses, before = losses+1, len(got)
					continue
				}
				got = append(got, it.Key)
			}
			return got, losses, before
		}
		all, losses, _ := scan("")
		require.Len(c.T, all, len(keys))
		require.Zero(c.T, losses)
		r := c.Node(0).DB().Ring()
		partition := func(key string) int { return r.Partition(ring.Token(key)) }
		lost := all[len(all)/2]
		first := slices.IndexFunc(all, func(key string) bool { return partition(key) == partition(lost) })
		left := slices.DeleteFunc(slices.Clone(all), func(key string) bool { return partition(key) == partition(lost) })
		for i := range c.Nodes() {
			_, err := probe.MarkPartitionLost(c.Node(i).DB(), lost)
			require.NoError(c.T, err)
			if i == 0 {
				got, losses, _ := scan("")
				require.Equal(c.T, all, got)
				require.Zero(c.T, losses)
			}
		}
		got, losses, before := scan("")
		require.Equal(c.T, left, got)
		require.Equal(c.T, 1, losses)
		require.Equal(c.T, first, before)
		got, losses, _ = scan(kvstore.Cursor(left[9]))
		require.Equal(c.T, left[10:], got)
		require.Equal(c.T, 1, losses)
	})
}

const oldKeys = 60

// alone has a node, cut off from all others, take a write that is not acknowledged.
func alone(c *kvtest.Cluster, node int, write func(ctx context.Context) error) {
	c.T.Helper()
	c.Partition([]int{node})
	defer c.Heal()
	ctx, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
	defer cancel()
	require.ErrorIs(c.T, write(ctx), kvstore.ErrTimeout)
}

// putAlone does that with a put.
func putAlone(c *kvtest.Cluster, node int, key string, id int) {
	c.T.Helper()
	alone(c, node, func(ctx context.Context) error {
		_, err := c.Node(node).Put(ctx, key, check.NewTestValue(key, id, 80))
		return err
	})
}

// TestSimDamagedLog: a bit flips in the middle of the log of a node that is down. What
// was behind it is lost, and comes back from the others.
func TestSimDamagedLog(t *testing.T) {
	sim.RunFewSeeds(t, 4, func(t *testing.T, seed uint64) {
		sim.Run(t, seed, nil, func(c *kvtest.Cluster) {
			const keys = 60
			sim.AwaitMembers(c, 3)
			c.Settle()
			for i := range 3 * keys {
				sim.PutTestValue(c, i%3, fmt.Sprint("key", i%keys), i)
			}
			c.Crash(2)
			disk, dir := c.Node(2).Disk(), probe.DataDir("/node")
			all, err := disk.List(dir)
			require.NoError(c.T, err)
			for _, name := range all {
				if !strings.HasSuffix(name, ".log") {
					continue
				}
				text := sim.ReadFile(c, disk, path.Join(dir, name))
				used := len(bytes.TrimRight(text, "\x00"))
				if used > 1000 {
					require.NoError(c.T, disk.Corrupt(path.Join(dir, name), int64(used)*int64(seed)/6, 4))
				}
			}
			c.Restart(2)
			c.Settle()
			require.NotZero(c.T, sim.CountIncompletePartitions(c))
			for i := range keys {
				sim.RequireTestValue(c, i%3, fmt.Sprint("key", i), 2*keys+i)
			}
			sim.AwaitDataRecovered(c, 2*time.Minute)
			sim.AwaitConvergence(c, time.Minute)
			c.Check()
		})
	})
}

// TestSimDamagedStorm: tables of one node rot again and again while everything else goes
// wrong too.
func TestSimDamagedStorm(t *testing.T) {
	effort.SkipInQuickRun(t)
	const storms = 3
	for _, nodes := range []int{3, 5} {
		t.Run(fmt.Sprint(nodes, " nodes"), func(t *testing.T) {
			sim.RunFewSeeds(t, storms, func(t *testing.T, seed uint64) {
				sim.Run(t, seed, &kvtest.Options{Nodes: nodes, Loss: 0.02}, func(c *kvtest.Cluster) {
					sim.AwaitMembers(c, nodes)
					c.Settle()
					w := &sim.RandomClients{C: c, Keys: 30, ThinkTime: 20 * time.Millisecond}
					for i := range nodes {
						w.Nodes = append(w.Nodes, i)
					}
					w.Start(5)
					defer w.Stop()
					draw := rand.New(rand.NewPCG(seed, 11))
					victim := draw.IntN(nodes)
					for range 4 {
						c.Storm(5 * time.Second)
						if err := probe.Flush(c.Node(victim).DB()); err != nil {
							continue // it is closing, or without its disk
						}
						names := sim.TableFilePaths(c, victim) // the last ones may still be written
						sim.CorruptFile(c, victim, names[draw.IntN((len(names)+1)/2)])
					}
					c.Storm(10 * time.Second)
					w.Stop()
					c.Settle()
					require.NoError(c.T, probe.Scrub(c.Node(victim).DB()))
					sim.AwaitDataRecovered(c, 5*time.Minute)
					sim.AwaitConvergence(c, 5*time.Minute)
					c.Check()
				})
			})
		})
	}
}

// TestSimFlippedBit: whatever bit of whatever table flips at one owner, the others never
// hold anything but what was written, and the owner does again.
func TestSimFlippedBit(t *testing.T) {
	sim.RunFewSeeds(t, 12, func(t *testing.T, seed uint64) {
		sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
			const keys = 10
			fillTables(c, keys)
			before := sim.LocalRecords(c, 0)
			draw := rand.New(rand.NewPCG(seed, 5))
			names := sim.TableFilePaths(c, 1)
			name := names[draw.IntN(len(names))]
			size := len(sim.ReadFile(c, c.Node(1).Disk(), name))
			require.NoError(c.T, c.Node(1).Disk().Corrupt(name, int64(draw.IntN(size)), 1<<draw.IntN(8)))
			for i := range keys {
				_, _ = c.Node(1).Get(ctx, fmt.Sprint("key", i))
			}
			require.NoError(c.T, probe.Scrub(c.Node(1).DB()))
			require.NotZero(c.T, countSetAside(c, 1))
			sim.AwaitDataRecovered(c, time.Minute)
			for i := range c.Nodes() {
				require.Equal(c.T, before, sim.LocalRecords(c, i))
			}
			c.Check()
		})
	})
}

// TestSimMissing: values behind the horizon of all owners that only one has come back to
// the others, who report that they had lost them; also who asks for the comparison. What
// is newer than the horizon may be on its way, and is no loss.
func TestSimMissing(t *testing.T) {
	const old, young = 10, 5
	var told [3]atomic.Int64
	o := &kvtest.Options{Configure: func(i int, o *kvstore.Options) {
		o.Events = &kvstore.EventListener{Damaged: func(d kvstore.DamageInfo) { told[i].Add(int64(d.Missing)) }}
	}}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		c.Settle()
		for i := range 20 {
			sim.PutTestValue(c, i%3, fmt.Sprint("key", i), i)
		}
		time.Sleep(sim.TwoRounds)
		plant := func(n int, at time.Time) {
			require.NoError(c.T, probe.FillEngine(c.Node(0).DB(), at, old+young, 100, func(i int, stamp uint64) uint64 {
				if i < old == (n == old) {
					return stamp
				}
				return 0
			}))
		}
		plant(old, time.Now().Add(-time.Minute))
		plant(young, time.Now().Add(time.Minute-5*time.Second))
		for _, asks := range []int{0, 2} {
			for _, err := range c.Node(asks).DB().Repair(ctx, kvstore.RepairWith([]string{"n1", "", "n0"}[asks])) {
				require.NoError(c.T, err)
			}
		}
		for i, missing := range []uint64{0, old, old} {
			m := c.Node(i).DB().Metrics()
			require.Equal(c.T, missing, m.Missing, "node %d", i)
			require.Equal(c.T, missing, uint64(told[i].Load()))
			require.Equal(c.T, missing > 0, m.Damages > 0)
			require.Zero(c.T, m.Incomplete)
		}
		sim.AwaitConvergence(c, time.Minute)
	})
}

// TestSimScanManyOwners: a scan at One goes past what none of nine owners can read.
func TestSimScanManyOwners(t *testing.T) {
	o := &kvtest.Options{Nodes: 9, Configure: func(i int, o *kvstore.Options) { o.DataCenter = fmt.Sprint("dc", i%3) }}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 9)
		c.Settle()
		for i := range 50 {
			sim.PutTestValue(c, i%3, fmt.Sprint("key", i), i)
		}
		time.Sleep(time.Second)
		for _, n := range c.Nodes() {
			_, err := probe.MarkPartitionLost(n.DB(), "key1")
			require.NoError(c.T, err)
		}
		losses := 0
		for _, err := range c.Node(0).Scan(ctx, kvstore.One) {
			if err != nil {
				require.ErrorIs(c.T, err, kvstore.ErrDataLoss)
				losses++
			}
		}
		require.NotZero(c.T, losses)
	})
}
