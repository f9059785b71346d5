//go:build system || invariants

package integration_test

import (
	"fmt"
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

// atEachStep runs a scene for the steps 1, 2, … until it reports that the victim had no such step.
// But for torture it takes only every stride-th one.
func atEachStep(t *testing.T, o kvtest.Options, stride int, scene func(s *stage, step int) (crashed bool)) {
	effort.SkipInQuickRun(t)
	if effort.IsTortureRun() {
		stride = 1
	}
	crashes := 0
	for step, crashed := 1, true; crashed && !t.Failed(); step += stride {
		staged(t, 1, o, nil, func(s *stage) {
			defer func() {
				if s.T.Failed() {
					s.T.Log("the crash was at step", step)
				}
			}()
			if crashed = scene(s, step); crashed {
				crashes++
			}
		})
	}
	t.Log(crashes, "crashes")
	require.Greater(t, crashes, 3)
}

// crashAt cuts a node's power at a step, unless it sees a change to so many members through first.
func (s *stage) crashAt(node, step, members int) (crashed bool) {
	off := s.CrashAt(node, step)
	sim.WaitUntil(s.Cluster, time.Minute, "the crash", func() bool {
		place := s.place(node)
		return sim.IsClosed(off) || place != nil && place.Settled() && len(place.Members) == members && probe.Store(s.Node(node).DB()).Moves.PartitionsToDrop().Len() == 0
	})
	crashed = sim.IsClosed(off)
	s.Crash(node)
	return crashed
}

// comeBack starts a node, which must never answer from a copy that lacks something.
func (s *stage) comeBack(node int) {
	s.Restart(node)
	sim.WaitUntil(s.Cluster, time.Minute, "the node", func() bool {
		ready := probe.Cluster(s.Node(node).DB()).Ready()
		s.neverStale(node)
		return ready
	})
}

// TestSimJoinerCrashes: a joiner loses power at each step from its start to its vote.
func TestSimJoinerCrashes(t *testing.T) {
	atEachStep(t, kvtest.Options{Nodes: 3, Spares: 1}, 7, func(s *stage, step int) bool {
		s.delete(0, s.keys[:5], kvstore.All)
		s.Restart(3)
		crashed := s.crashAt(3, step, 4)
		sim.PutTestValue(s.Cluster, 0, "meanwhile", 1)
		s.comeBack(3)
		s.finish()
		s.neverStale(3)
		s.judge(4)
		return crashed
	})
}

// TestSimJoinerKeepsWrites: what a new owner has acknowledged during a move outlasts a power cut at
// each step of its streaming.
func TestSimJoinerKeepsWrites(t *testing.T) {
	atEachStep(t, kvtest.Options{Nodes: 3, Spares: 1}, 11, func(s *stage, step int) bool {
		s.hold(swapping([]int{3}, 2))
		s.write(0, s.keys[:10], kvstore.All)
		before := sim.LocalRecords(s.Cluster, 3)
		require.Len(s.T, before, 10)
		s.release()
		crashed := s.crashAt(3, step, 3)
		s.ignore(replica.OpStream)
		s.Restart(3)
		require.NoError(s.T, sim.TryAwaitReady(s.Cluster, 3))
		require.Subset(s.T, sim.LocalRecords(s.Cluster, 3), before)
		s.judge(3)
		return crashed
	})
}

// TestSimSourceCrashes: an old owner, which also drives the change, loses power at each step from
// the admission of a joiner to the end of its drop.
func TestSimSourceCrashes(t *testing.T) {
	atEachStep(t, kvtest.Options{Nodes: 3, Spares: 1}, 7, func(s *stage, step int) bool {
		sim.Flush(s.Cluster, 0)
		s.delete(0, s.keys[:5], kvstore.All)
		s.Restart(3)
		sim.WaitUntil(s.Cluster, time.Minute, "the joiner", func() bool { return s.place(3) != nil })
		crashed := s.crashAt(0, step, 4)
		s.comeBack(0)
		s.judge(4)
		require.Less(s.T, len(sim.LocalRecords(s.Cluster, 0)), len(s.keys), "it was to drop some")
		return crashed
	})
}

// TestSimJoinersVanish: one node grows to three, and both joiners are destroyed at each step of one.
// Until they have their data they have no vote: the first node restarts, gives up, and serves.
func TestSimJoinersVanish(t *testing.T) {
	atEachStep(t, kvtest.Options{Nodes: 1, Spares: 2}, 7, func(s *stage, step int) bool {
		s.ask(swapping([]int{1, 2}))
		crashed := s.crashAt(1+step%2, step, 3)
		s.Crash(2 - step%2)
		time.Sleep(time.Second)
		s.Crash(0)
		s.Restart(0)
		if s.place(0).Voters() == 3 { // both have said that they have all
			s.Stop(0)
			s.Restart(1)
			s.Restart(2)
			require.Len(s.T, sim.LocalRecords(s.Cluster, 1), len(s.keys))
			require.Len(s.T, sim.LocalRecords(s.Cluster, 2), len(s.keys))
			s.Restart(0)
			s.judge(3)
			return crashed
		}
		s.Ready()
		require.NoError(s.T, s.Node(0).DB().AbortChange(ctx))
		s.write(0, s.keys[:3])
		s.judge(1)
		return crashed
	})
}

// atEachPhase has a fault hit each victim before the copies, after them, and after the end of a move
// in which node 3 joins three. Clients are at work.
func atEachPhase(t *testing.T, set func(*kvstore.Options), fault func(s *stage, victim int)) {
	effort.SkipInQuickRun(t)
	for _, victim := range []int{1, 3} {
		for phase, name := range []string{"held", "copied", "ended"} {
			t.Run(fmt.Sprint("node ", victim, " ", name), func(t *testing.T) {
				sim.RunFewSeeds(t, 1, func(t *testing.T, seed uint64) {
					staged(t, seed, kvtest.Options{Nodes: 3, Spares: 1}, set, func(s *stage) {
						w := &sim.RandomClients{C: s.Cluster, Keys: 8, Nodes: []int{0, 1, 2, 3}, ThinkTime: 200 * time.Millisecond}
						w.Start(2)
						defer w.Stop()
						s.hold(swapping([]int{3}))
						for _, next := range []func(){s.stream, s.finish}[:phase] {
							next()
						}
						s.write(0, s.keys[:5], kvstore.All)
						s.delete(0, s.keys[5:10], kvstore.All)
						fault(s, victim)
						s.neverStale(victim)
						s.finish()
						s.neverStale(victim)
						w.Stop()
						s.judge(4)
					})
				})
			})
		}
	}
}

// TestSimMoveLostDisk: the epoch that gives a lost directory's place away carries the move on.
func TestSimMoveLostDisk(t *testing.T) {
	atEachPhase(t, nil, func(s *stage, victim int) {
		move := s.place(0).MoveID()
		sim.RestartWithEmptyDisk(s.Cluster, victim)
		s.Ready()
		require.Equal(s.T, move, s.place(victim).MoveID())
	})
}

// TestSimMoveAsync: a power cut takes writes that an old or a new owner has acknowledged.
func TestSimMoveAsync(t *testing.T) {
	for name, policy := range map[string]kvstore.SyncPolicy{"every minute": kvstore.SyncEvery(time.Minute), "never": kvstore.SyncNever} {
		t.Run(name, func(t *testing.T) {
			atEachPhase(t, func(o *kvstore.Options) { o.Sync = policy }, func(s *stage, victim int) {
				s.Crash(victim)
				s.comeBack(victim)
			})
		})
	}
}

// TestSimMoveDamaged: all tables of an old or a new owner rot.
func TestSimMoveDamaged(t *testing.T) {
	atEachPhase(t, nil, func(s *stage, victim int) {
		db := s.Node(victim).DB()
		sim.Flush(s.Cluster, victim)
		for _, name := range sim.TableFilePaths(s.Cluster, victim) {
			sim.CorruptFile(s.Cluster, victim, name)
		}
		if victim != 3 && s.pending(3) > 0 {
			s.release() // the streaming comes across it
		} else {
			require.NoError(s.T, probe.Scrub(db))
		}
		sim.WaitUntil(s.Cluster, time.Minute, "the damage to show", func() bool { return db.Metrics().Damages > 0 })
	})
}

// TestSimJoinerFull: a move does not end while the joiner has no room, and the cluster serves.
func TestSimJoinerFull(t *testing.T) {
	var volume sim.FaultyDisk
	staged(t, 1, kvtest.Options{Nodes: 3, Spares: 1, Configure: volume.ConfigureNode(3)}, nil, func(s *stage) {
		s.hold(swapping([]int{3}))
		volume.Full.Store(true)
		s.release()
		time.Sleep(10 * time.Second)
		require.Equal(s.T, 3, s.place(0).Voters())
		require.Contains(s.T, sim.Status(s.Cluster, 0).Change.Waiting, "n3 cannot take data")
		s.neverStale(3)
		s.write(0, s.keys)
		volume.Full.Store(false)
		s.judge(4)
	})
}
