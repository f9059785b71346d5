//go:build system || invariants

package integration_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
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
	"example.com/kvstore/replica"
)

// TestSimHintsFollow: hints are kept for an owner that is then replaced, alive or dead, and get
// through before the move, before or after its copies, or after its end. All owners get every write,
// no hint is left, and horizons rise again. Sloppy hints are the only copies of their writes.
func TestSimHintsFollow(t *testing.T) {
	effort.SkipInQuickRun(t)
	o := kvtest.Options{Nodes: 4, Spares: 1, Configure: func(i int, o *kvstore.Options) { o.Proxy, o.SloppyQuorum = i == 3, true }}
	for _, counted := range []bool{false, true} {
		for phase, name := range []string{"before", "held", "copied", "ended", "dead"} {
			t.Run(fmt.Sprint(name, " counted ", counted), func(t *testing.T) {
				staged(t, 1, o, nil, func(s *stage) {
					s.Stop(2)
					s.awaitDown(3, 2)
					s.ignore(replica.OpBatch)
					s.ignore(replica.OpExchange)
					if counted {
						s.without([]int{0, 1}, func() { s.write(3, s.keys, kvstore.One, kvstore.Sloppy) })
						require.EqualValues(s.T, len(s.keys), s.Node(3).DB().Metrics().HintsCounted)
					} else {
						s.write(3, s.keys)
					}
					sim.WaitUntil(s.Cluster, time.Minute, "the hints", func() bool { return s.Node(3).DB().Metrics().PendingHints >= len(s.keys) })
					if name != "dead" {
						s.Restart(2)
						s.Settle()
					}
					steps := []func(){func() { s.hold(swapping([]int{4}, 2)) }, s.stream, s.finish}
					for _, step := range slices.Insert(steps, min(phase, 3), func() {
						s.heed(replica.OpBatch)
						sim.WaitUntil(s.Cluster, 2*time.Minute, "the delivery", func() bool { return s.Node(3).DB().Metrics().PendingHints == 0 })
					}) {
						step()
					}
					for _, key := range s.keys { // no exchange or read has helped
						held, err := probe.RawStoredValue(s.Node(4).DB(), key)
						require.NoError(s.T, err)
						require.Equal(s.T, s.want(key), string(held))
					}
					s.heed(replica.OpExchange)
					s.judge(4)
					s.delete(0, s.keys, kvstore.All)
					require.Zero(s.T, s.rounds())
				})
			})
		}
	}
}

// TestSimLateHintAtNewOwner: a hint of a put reaches a new owner after the key was deleted and
// forgotten. It took no part in that round, and refuses the hint all the same.
func TestSimLateHintAtNewOwner(t *testing.T) {
	staged(t, 1, kvtest.Options{Nodes: 3, Spares: 1}, nil, func(s *stage) {
		key := s.keys[0]
		old := replica.KeyRecord{Key: []byte(key), Record: replica.Record{Dot: sim.LocalRecords(s.Cluster, 0)[key].Dot, Value: []byte(s.want(key))}}
		s.delete(0, s.keys[:1], kvstore.All)
		require.Zero(s.T, s.rounds())
		for i, step := range []func(){func() { s.hold(swapping([]int{3}, 2)) }, func() { s.Crash(3); s.comeBack(3) }, s.stream, s.finish} {
			step()
			probe.StoreHint(s.Node(0).DB(), old, probe.UID(s.Node(3).DB()))
			sim.WaitUntil(s.Cluster, time.Minute, "the refusal", func() bool { return s.Node(0).DB().Metrics().HintsRefused > uint64(i) })
			require.NotContains(s.T, sim.LocalRecords(s.Cluster, 3), key)
		}
		s.judge(3)
	})
}

// TestSimSkippedEpochs: an old owner is down while its move ends, keys are deleted and forgotten, and
// it is asked to take them back. It learns all that at once, and makes no use of its old copy.
func TestSimSkippedEpochs(t *testing.T) {
	staged(t, 1, kvtest.Options{Nodes: 4, Configure: func(i int, o *kvstore.Options) { o.Proxy = i == 3 }}, nil, func(s *stage) {
		s.hold(kvstore.Change{Weights: map[string]float64{"n2": 0, "n3": 1}})
		s.stream()
		s.Crash(2)
		s.finish()
		s.write(0, s.keys[:10], kvstore.All)
		s.delete(0, s.keys[10:], kvstore.All)
		require.Zero(s.T, s.rounds())
		s.ask(kvstore.Change{Weights: map[string]float64{"n2": 1, "n3": 0}})
		s.comeBack(2)
		s.finish()
		require.Len(s.T, sim.LocalRecords(s.Cluster, 2), 10)
		s.neverStale(2)
		s.judge(4)
	})
}

// TestSimHorizonsOutlastMove: after an owner was replaced, another one loses a delete that the rest
// have forgotten, which lays an older value bare. Their horizons still tell it to drop that.
func TestSimHorizonsOutlastMove(t *testing.T) {
	staged(t, 1, kvtest.Options{Nodes: 3, Spares: 1}, nil, func(s *stage) {
		const key = "key-000000000000" // the first one of Fill
		s.delete(0, []string{key}, kvstore.All)
		require.Zero(s.T, s.rounds())
		before := probe.HorizonOf(s.Node(0).DB(), key).Recorded
		s.change(swapping([]int{3}, 2))
		for _, n := range s.Running() {
			require.Equal(s.T, before, probe.HorizonOf(n.DB(), key).Recorded)
		}
		db := s.Node(1).DB()
		require.NoError(s.T, probe.FillEngine(db, time.Now(), 1, 10, func(_ int, stamp uint64) uint64 { return stamp }))
		require.Contains(s.T, sim.LocalRecords(s.Cluster, 1), key)
		_, err := probe.MarkPartitionLost(db, key)
		require.NoError(s.T, err)
		sim.WaitUntil(s.Cluster, 10*time.Second, "the recovery", func() bool { return db.Metrics().Healed > 0 })
		require.Zero(s.T, s.rounds())
		require.NotContains(s.T, sim.LocalRecords(s.Cluster, 1), key)
		s.judge(3)
	})
}

// TestSimDeletesWhileMoving: keys are put, deleted and left to expire during a slow move to three
// new owners. Each write misses some owner, and all nodes compact. No older value comes back.
func TestSimDeletesWhileMoving(t *testing.T) {
	sim.RunSeedsOfSlowTest(t, 3, func(t *testing.T, seed uint64) {
		staged(t, seed, kvtest.Options{Nodes: 3, Spares: 3}, func(o *kvstore.Options) { o.MoveBytesPerSecond, o.HintBytes = 200, 1 }, func(s *stage) {
			draw := rand.New(rand.NewPCG(seed, 13))
			work := func(nodes int) {
				keys := s.keys[draw.IntN(len(s.keys)):][:1]
				s.without([]int{1 + draw.IntN(nodes-1)}, func() {
					switch node := nodes - 3; draw.IntN(3) {
					case 0:
						s.write(node, keys)
					case 1:
						s.delete(node, keys)
					default:
						s.write(node, keys, kvstore.TTL(time.Second))
						s.last[keys[0]] = 0
					}
				})
				require.NoError(s.T, probe.Compact(s.Node(draw.IntN(nodes)).DB()))
				time.Sleep(300 * time.Millisecond)
			}
			for range 10 {
				work(3)
			}
			s.hold(swapping([]int{3, 4, 5}, 0, 1, 2))
			s.release()
			writes := 0
			for ; s.place(3).Move != nil && writes < 100; writes++ {
				work(6)
			}
			require.Greater(s.T, writes, 10)
			s.finish()
			time.Sleep(time.Second)
			s.reads(3, kvstore.Quorum)
			require.Zero(s.T, s.rounds())
			for i := 3; i < 6; i++ {
				s.reads(i, kvstore.One)
			}
		})
	})
}

// TestSimReadsBehindDrop: a GetMany and a scan wait for the disk of the only old owner while the move
// ends and it drops their keys. None misses a key.
func TestSimReadsBehindDrop(t *testing.T) {
	sim.RunFewSeeds(t, 3, func(t *testing.T, seed uint64) {
		var slow atomic.Int64
		o := kvtest.Options{Nodes: 3, Configure: func(i int, o *kvstore.Options) {
			if o.N, o.Proxy, o.MaxRequest = 1, i > 0, 10*time.Second; i == 0 {
				sim.DelayTableReads(o, &slow)
			}
		}}
		staged(t, seed, o, nil, func(s *stage) {
			sim.Flush(s.Cluster, 0)
			s.Stop(0) // for an empty cache
			s.Restart(0)
			s.Settle()
			var readers sync.WaitGroup
			defer readers.Wait()
			slow.Store(int64(2 * time.Second))
			db := s.Node(2 * int(seed%2)).DB()
			var ended atomic.Int64
			for _, read := range []func() (found int, err error){
				func() (found int, err error) {
					items, err := db.GetMany(ctx, s.keys)
					return len(slices.DeleteFunc(items, func(it kvstore.Item) bool { return !it.Found() })), err
				},
				func() (found int, err error) {
					for _, err = range db.Scan(ctx) {
						found++
					}
					return found, err
				},
			} {
				readers.Go(func() {
					defer ended.Add(1)
					if found, err := read(); err != nil || found != len(s.keys) {
						s.T.Errorf("%d of %d keys: %v", found, len(s.keys), err)
					}
				})
			}
			time.Sleep(10 * time.Millisecond)
			slow.Store(0)
			s.change(kvstore.Change{Weights: map[string]float64{"n0": 0, "n1": 1}})
			require.Empty(s.T, sim.LocalRecords(s.Cluster, 0))
			require.Zero(s.T, ended.Load(), "the drop was to overtake them")
		})
	})
}

// TestSimHolderBecomesOwner: the holder of a sloppy-quorum hint gains its key, and at first refuses the write, whose
// stamp is ahead of its clock. It keeps the hint until it can store it.
func TestSimHolderBecomesOwner(t *testing.T) {
	o := kvtest.Options{Nodes: 4, Configure: func(i int, o *kvstore.Options) { o.Proxy, o.SloppyQuorum = i == 3, true }}
	staged(t, 1, o, nil, func(s *stage) {
		holder := s.Node(3).DB()
		s.ignore(replica.OpBatch)
		require.Equal(s.T, replica.OK, probe.StoreSloppyHint(holder, "hinted", probe.UID(s.Node(2).DB()), 30*time.Second))
		s.hold(kvstore.Change{Weights: map[string]float64{"n2": 0, "n3": 1}})
		sim.WaitUntil(s.Cluster, time.Minute, "the holder's own copy", func() bool { return sim.CountNodesWithValue(s.Cluster, "hinted", []byte("v")) > 0 })
	})
}

// TestSimStreamingLeavesNoGap loses some requests for pieces in the middle of partitions, while later ones are
// answered.
func TestSimStreamingLeavesNoGap(t *testing.T) {
	o := kvtest.Options{Nodes: 4, Configure: func(i int, o *kvstore.Options) { o.Proxy, o.MoveBytesPerSecond = i == 3, 32<<10 }}
	staged(t, 1, o, nil, func(s *stage) {
		sim.PutIncompressible(s.Cluster, 500, 2000, kvstore.All)
		s.hold(kvstore.Change{Weights: map[string]float64{"n2": 0, "n3": 1}})
		s.ignore(replica.OpReport)
		for range 5 {
			s.heed(replica.OpStream)
			time.Sleep(3 * time.Second)
			s.ignore(replica.OpStream)
			time.Sleep(600 * time.Millisecond)
		}
		s.stream()
		require.Equal(s.T, len(sim.LocalRecords(s.Cluster, 0)), len(sim.LocalRecords(s.Cluster, 3)))
	})
}
