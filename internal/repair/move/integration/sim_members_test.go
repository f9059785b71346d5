//go:build system || invariants

package integration_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/check"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// twentyChanges has a node join three, and the oldest leave, ten times.
func twentyChanges(s *stage) {
	for i := range 10 {
		s.change(swapping([]int{(i + 3) % 4}))
		s.change(swapping(nil, i%4))
	}
}

// TestSimWritesWhileMoving: clients read and write through twenty changes, and messages are lost.
func TestSimWritesWhileMoving(t *testing.T) {
	effort.SkipInQuickRun(t)
	sim.RunFewSeeds(t, 1, func(t *testing.T, seed uint64) {
		staged(t, seed, kvtest.Options{Nodes: 3, Spares: 1, Loss: 0.02, Duplicate: 0.02}, nil, func(s *stage) {
			w := &sim.RandomClients{C: s.Cluster, Keys: 30, Nodes: []int{0, 1, 2, 3}, ThinkTime: 50 * time.Millisecond, SingleWriterKeys: true}
			w.Start(3)
			defer w.Stop()
			twentyChanges(s)
			w.Stop()
			require.Greater(s.T, w.OK[check.Put].Load(), int64(100))
			s.judge(3)
		})
	})
}

// TestSimKnownOutcomes: without a fault no change leaves the outcome of a call unknown. Calls fail
// only at nodes that are not members yet or any more, and counts are exact.
func TestSimKnownOutcomes(t *testing.T) {
	effort.SkipInQuickRun(t)
	calls := []func(db *kvstore.DB, i int) error{
		func(db *kvstore.DB, _ int) error { return db.Counter("counter").Add(ctx, 1) },
		func(db *kvstore.DB, _ int) error { _, err := db.Update(ctx, "sum", sim.IncrementDecimal); return err },
		func(db *kvstore.DB, i int) error { _, err := db.Put(ctx, fmt.Sprint("put", i%8), nil); return err },
		func(db *kvstore.DB, _ int) error {
			var b kvstore.Batch
			for k := range 5 {
				b.Put(fmt.Sprint("batch", k), nil)
			}
			return db.Apply(ctx, &b)
		},
	}
	sim.RunFewSeeds(t, 1, func(t *testing.T, seed uint64) {
		staged(t, seed, kvtest.Options{Nodes: 3, Spares: 1, MaxDelay: 10 * time.Millisecond}, nil, func(s *stage) {
			var clients sync.WaitGroup
			var over atomic.Bool
			leave := func() { over.Store(true); clients.Wait() }
			defer leave()
			done := make([]int64, len(calls))
			for kind, call := range calls {
				clients.Go(func() {
					for i := 0; !over.Load(); i++ {
						time.Sleep(time.Millisecond + time.Duration(kind))
						if db := s.Node(i % 4).DB(); db == nil {
							continue
						} else if err := call(db, i); err == nil {
							done[kind]++
						} else if kvstore.OutcomeOf(err) == kvstore.Unknown || !errors.Is(err, kvstore.ErrNotReady) {
							s.T.Errorf("at %v through node %d: %v", s.Now(), i%4, err)
						}
					}
				})
			}
			twentyChanges(s)
			leave()
			require.Greater(s.T, slices.Min(done), int64(100))
			db := s.Running()[0].DB()
			require.Equal(s.T, done[0], sim.ReadCounter(s.T, db.Counter("counter")))
			it, err := db.Get(ctx, "sum")
			require.NoError(s.T, err)
			require.Equal(s.T, fmt.Sprint(done[1]), string(it.Value))
		})
	})
}

// TestSimChangesAtOnce: two to five nodes join and one leaves while the network splits in ever
// other places. All get their way, in one chain of epochs.
func TestSimChangesAtOnce(t *testing.T) {
	sim.RunFewSeeds(t, 4, func(t *testing.T, seed uint64) {
		joiners, draw := 2+int(seed%4), rand.New(rand.NewPCG(seed, 3))
		staged(t, seed, kvtest.Options{Nodes: 3, Spares: joiners}, nil, func(s *stage) {
			leaver, left := s.Node(int(seed%3)).DB(), make(chan error, 1)
			s.asking.Go(func() {
				err := leaver.Leave(s.asked)
				for ; kvstore.Retryable(err) && s.asked.Err() == nil; err = leaver.Leave(s.asked) {
					time.Sleep(time.Second)
				}
				left <- err
			})
			for i := range joiners {
				s.Restart(3 + i)
			}
			for _, key := range s.keys[:10] {
				s.Partition(draw.Perm(3 + joiners)[:1+draw.IntN(3)])
				_ = s.put(draw.IntN(3), key)
				time.Sleep(time.Duration(draw.Int64N(int64(time.Second))))
			}
			s.Heal()
			sim.WaitUntil(s.Cluster, 5*time.Minute, "Leave", func() bool { return len(left) > 0 })
			require.NoError(s.T, <-left)
			s.judge(2 + joiners)
		})
	})
}

// TestSimCoordinatorBehind: a coordinator learns no epoch for a minute, in which the owners change
// three times. Nobody serves it, not even at One. One that has only missed the news
// catches up within its next call.
func TestSimCoordinatorBehind(t *testing.T) {
	amongSeven(func(s *stage) []check.Violation {
		s.ignore(replica.OpTopology, bystander)
		for _, owners := range [][]int{{0, 1, 3}, {3, 4, 5}, {0, 4, 5}} {
			s.change(allTo(owners...))
			s.write(0, s.keys, kvstore.All)
			require.Error(s.T, s.put(bystander, s.keys[0], kvstore.One))
			s.neverStale(bystander)
			time.Sleep(20 * time.Second)
		}
		s.heed(replica.OpTopology)
		sim.WaitUntil(s.Cluster, 5*time.Second, "a write", func() bool { return s.put(bystander, s.keys[0]) == nil })

		s.hold(allTo(1, 2, 3))
		s.stream()
		s.Partition([]int{bystander}) // so that no fetch of it fails and has to wait
		s.ignore(replica.OpTopology, bystander)
		s.finish()
		s.heed(replica.OpTopology)
		s.Heal()
		start := s.Now()
		require.Less(s.T, s.place(bystander).Number, s.place(0).Number)
		s.write(bystander, s.keys[:1])
		require.Less(s.T, s.Now()-start, 30*time.Millisecond, "a refusal, a fetch, the write, and their syncs")
		s.judge(7)
		return nil
	})(t, 1, nil)
}

// TestSimRemovedReturns: a member that was removed while it was away comes back with keys that are
// deleted and forgotten. It serves nothing, is told why, and brings nothing back.
func TestSimRemovedReturns(t *testing.T) {
	for _, how := range []string{"healed", "restarted", "at another address"} {
		t.Run(how, func(t *testing.T) {
			o := kvtest.Options{Nodes: 4, Spares: 1, MaxDelay: 20 * time.Millisecond, Configure: func(i int, o *kvstore.Options) { o.NodeID = fmt.Sprint("n", min(i, 3)) }}
			staged(t, 1, o, nil, func(s *stage) {
				s.Partition([]int{3})
				require.NoError(s.T, s.Node(0).DB().Remove(ctx, "n3"))
				s.delete(0, s.keys, kvstore.All)
				require.Zero(s.T, s.rounds())
				back := 3
				if how != "healed" {
					s.Crash(3)
					if how != "restarted" {
						back = 4
						s.PutDisk(4, s.Node(3).Disk().Strict())
					}
				}
				if s.Heal(); how != "healed" {
					s.Restart(back)
				}
				db := s.Node(back).DB()
				sim.WaitUntil(s.Cluster, 5*time.Second, "the refusal", func() bool {
					level := kvstore.One
					if how == "healed" { // it cannot know better than any owner that is cut off
						level = kvstore.Quorum
					}
					_, err := db.Put(ctx, s.keys[0], nil, level)
					require.Error(s.T, err)
					s.look(back)
					return errors.Is(err, kvstore.ErrJoinRefused)
				})
				time.Sleep(15 * time.Second) // for exchanges
				_, err := db.GetMany(ctx, s.keys, kvstore.One)
				require.ErrorIs(s.T, err, kvstore.ErrNotReady)
				for i := range 3 {
					require.Empty(s.T, sim.LocalRecords(s.Cluster, i))
				}
				s.Stop(back)
				s.judge(3)
			})
		})
	}
}

// TestSimRestartsAfterMove: an old owner that was down when a move ended does not answer from its
// copy while it fetches the epoch over slow links.
func TestSimRestartsAfterMove(t *testing.T) {
	sim.RunFewSeeds(t, 3, func(t *testing.T, seed uint64) {
		staged(t, seed, kvtest.Options{Nodes: 3, Spares: 1, MaxDelay: 50 * time.Millisecond}, nil, func(s *stage) {
			change := swapping([]int{3})
			change.Weights = map[string]float64{"n2": 0}
			s.hold(change)
			s.stream()
			s.Crash(2)
			s.finish()
			s.write(0, s.keys, kvstore.All)
			s.comeBack(2)
			s.judge(4)
		})
	})
}

// TestSimFlapping: a node is cut off and back every two seconds for ten minutes. No epoch comes of
// it, no write fails, and neither hints nor traffic pile up.
func TestSimFlapping(t *testing.T) {
	effort.SkipInQuickRun(t)
	staged(t, 1, kvtest.Options{Nodes: 3}, nil, func(s *stage) {
		epoch := s.place(0).Number
		perMinute := func(minutes int, flaps bool) int64 {
			before := s.traffic.Load()
			for i := range 30 * minutes {
				if s.Heal(); flaps && i%2 == 0 {
					s.Partition([]int{2})
				}
				s.write(0, s.keys[i%5:][:1])
				time.Sleep(2 * time.Second)
				hints, _ := sim.PendingHints(s.Cluster)
				require.LessOrEqual(s.T, hints, 5, "one a key")
			}
			return (s.traffic.Load() - before) / int64(minutes)
		}
		calm, flapping := perMinute(2, false), perMinute(10, true)
		s.T.Logf("%d bytes of requests a minute, against %d", flapping, calm)
		require.Less(s.T, flapping, 2*calm)
		s.judge(3)
		require.Equal(s.T, epoch, s.place(0).Number)
	})
}

// TestSimLongMove: epochs that come during a slow move neither restart it nor have much sent twice.
func TestSimLongMove(t *testing.T) {
	effort.SkipInQuickRun(t)
	const keys, size, rate = 600, 1000, 10_000
	o := kvtest.Options{Nodes: 3, Spares: 2, Configure: func(i int, o *kvstore.Options) { o.Proxy, o.MoveBytesPerSecond, o.Partitions = i == 4, rate, 2 }}
	staged(t, 1, o, nil, func(s *stage) {
		for _, n := range s.Running() {
			require.NoError(s.T, probe.FillEngine(n.DB(), time.Now().Truncate(time.Hour), keys, size, func(_ int, stamp uint64) uint64 { return stamp }))
		}
		s.hold(swapping([]int{3}, 2))
		s.release()
		move, start := s.place(0).MoveID(), s.Now()
		for range 5 { // each sooner than a partition is copied
			time.Sleep(6 * time.Second)
			s.Restart(4)
			s.Ready()
			require.NoError(s.T, s.Node(4).DB().Leave(ctx))
			s.Retire(4)
			require.Equal(s.T, move, s.place(0).MoveID())
		}
		s.finish()
		took, got := s.Now()-start, s.Node(3).DB().Metrics().MovedInBytes
		s.T.Logf("%d epochs, %v, %d bytes", s.place(0).Number-move, took, got)
		require.InEpsilon(s.T, keys*size, got, 0.15)
		require.Less(s.T, took, keys*size/rate*time.Second*5/4)
		sim.RequireSameRecords(s.Cluster, 0, 3)
	})
}

// TestSimReplacedActors: owners are replaced again and again while each of twenty keys gets
// concurrent values through several nodes. Reads give just the values that nobody has
// seen, and versions name only the owners and those that left since the last round.
func TestSimReplacedActors(t *testing.T) {
	effort.SkipInQuickRun(t)
	replacements := 10
	if effort.IsTortureRun() {
		replacements = 200
	}
	staged(t, 1, kvtest.Options{Nodes: 3, Spares: 1}, func(o *kvstore.Options) { o.Conflicts = kvstore.KeepSiblings }, func(s *stage) {
		unseen, most := map[string][]string{}, 0
		for _, key := range s.keys {
			unseen[key] = []string{s.want(key)}
		}
		rewrite := func(departed int, through ...int) {
			for _, key := range s.keys {
				it, err := s.Node(through[0]).DB().Get(ctx, key)
				require.NoError(s.T, err)
				require.ElementsMatch(s.T, unseen[key], sim.SiblingValues(it))
				unseen[key] = nil
				for _, node := range through {
					s.values++
					unseen[key] = append(unseen[key], fmt.Sprint(s.values))
					v, err := s.Node(node).DB().Put(ctx, key, fmt.Append(nil, s.values), kvstore.Replaces(it.Version))
					require.NoError(s.T, err)
					var seen vclock.Version
					require.NoError(s.T, seen.UnmarshalText([]byte(v.String())))
					require.LessOrEqual(s.T, len(seen.Past.V), 3+departed)
					most = max(most, len(seen.Past.V))
				}
			}
		}
		for i := range replacements {
			a, b, joiner := (i+1)%4, (i+2)%4, (i+3)%4
			s.hold(swapping([]int{joiner}, i%4))
			rewrite(i%5, i%4, joiner)
			s.stream()
			s.release()
			rewrite(i%5+1, a, b, joiner) // while the move ends
			if s.finish(); i%5 == 4 {
				s.rounds()
				rewrite(5, a)
			}
		}
		s.T.Logf("%d replacements, %d writes, at most %d entries", replacements, s.values, most)
		sim.AwaitConvergence(s.Cluster, time.Minute)
		require.Zero(s.T, sim.Repair(s.Cluster, s.informed()[0]).Differed)
	})
}

// TestSimLowerNWithDeadJoiner: fewer replicas that were asked for do not wait for a dead joiner.
func TestSimLowerNWithDeadJoiner(t *testing.T) {
	withData(t, &kvtest.Options{Spares: 1, Configure: slowMoves}, func(c *kvtest.Cluster) {
		c.Restart(3)
		awaitCopying(c, 0)
		c.Retire(3)
		mustChange(c, 0, kvstore.Change{N: 2})
		require.NoError(c.T, c.Node(0).DB().Remove(ctx, "n3"))
	})
}

// TestSimDuplicateHasNoVote: the copy of a running member gets no epoch agreed. With two votes
// under one name, majorities would not intersect.
func TestSimDuplicateHasNoVote(t *testing.T) {
	const duplicate, joiner = 3, 4
	var addr string
	withData(t, &kvtest.Options{Spares: 2, Configure: func(i int, o *kvstore.Options) {
		switch i {
		case duplicate:
			o.NodeID, addr = "n2", o.Listen
		case joiner:
			o.Seeds = []string{addr}
		}
	}}, func(c *kvtest.Cluster) {
		mustChange(c, 0, kvstore.Change{Weights: map[string]float64{"n0": 2}})
		c.PutDisk(duplicate, c.Node(2).Disk().CrashSynced())
		c.Restart(duplicate)
		c.Restart(joiner)
		time.Sleep(20 * time.Second)
		require.Len(c.T, shares(c, 0), 3)
		c.Retire(duplicate)
		c.Retire(joiner)
	})
}

// TestSimRemoveReadOnly: a member whose disk has failed runs on, but can store no epoch and so
// hands nothing over. Remove does without it.
func TestSimRemoveReadOnly(t *testing.T) {
	for _, maxRequest := range []time.Duration{0, time.Second} { // its refusals come too late, or in time
		var failed atomic.Bool
		withData(t, &kvtest.Options{Nodes: 4, Configure: func(i int, o *kvstore.Options) {
			o.MaxRequest, o.FS = maxRequest, vfs.Faulty(o.FS, func(op vfs.Op) error {
				if i == 3 && failed.Load() && op.Kind.Changes() {
					return syscall.EIO
				}
				return nil
			})
		}}, func(c *kvtest.Cluster) {
			mustChange(c, 0, kvstore.Change{Weights: map[string]float64{"n0": 2}})
			failed.Store(true)
			defer c.Retire(3)
			soon, cancel := context.WithTimeout(ctx, 3*time.Minute)
			defer cancel()
			require.NoError(c.T, c.Node(0).DB().Remove(soon, "n3"))
		})
	}
}

// TestSimChangeOnSlowDisks: each sync takes longer than a proposer waits before it reminds the voters.
func TestSimChangeOnSlowDisks(t *testing.T) {
	effort.SkipInQuickRun(t)
	withData(t, &kvtest.Options{Nodes: 4}, func(c *kvtest.Cluster) {
		for i := range 4 {
			c.SlowDisk(i, 700*time.Millisecond)
			defer c.SlowDisk(i, 0)
		}
		defer c.Retire(3)
		mustChange(c, 0, kvstore.Change{Remove: []string{"n3"}})
	})
}
