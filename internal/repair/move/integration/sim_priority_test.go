//go:build system || invariants

package integration_test

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/replica"
)

// slowlyStaged runs scene on a cluster in which a change takes minutes.
func slowlyStaged(t *testing.T, o kvtest.Options, owners int, scene func(s *stage)) {
	effort.SkipInQuickRun(t)
	o.Stall = 3 * time.Minute
	o.Configure = func(_ int, o *kvstore.Options) {
		o.Partitions = 64
		o.MoveBytesPerSecond = 2000
		if owners > 0 {
			o.Owners = owners
			o.ReplaceAfter = 10 * time.Second
		}
	}
	staged(t, 1, o, nil, func(s *stage) {
		random := rand.NewChaCha8([32]byte{})
		value := make([]byte, 2000)
		for i := range 600 {
			random.Read(value)
			_, err := s.Node(0).DB().Put(ctx, fmt.Sprint("bulk", i), value, kvstore.All)
			require.NoError(s.T, err)
		}
		scene(s)
	})
}

// inBackground runs call, and returns a function that requires it to succeed.
func (s *stage) inBackground(call func() error) (await func()) {
	result := make(chan error, 1)
	s.asking.Go(func() { result <- call() })
	return func() {
		s.T.Helper()
		sim.WaitUntil(s.Cluster, 20*time.Minute, "the caller's result", func() bool { return len(result) > 0 })
		require.NoError(s.T, <-result)
	}
}

func (s *stage) awaitMove() {
	s.await("the move", func(_ int, place *probe.Place) bool { return place.Move != nil })
}

// awaitSlowChange waits until the node knows of no pending change.
func (s *stage) awaitSlowChange(node int) {
	sim.WaitUntil(s.Cluster, 20*time.Minute, "the change", func() bool { return s.place(node).Settled() })
}

// beginSlowJoin starts the node, and returns once its data is moving.
func (s *stage) beginSlowJoin(node int) {
	s.Restart(node)
	s.awaitMove()
}

// removeForGood kills the node, and removes it through the node with index at.
func (s *stage) removeForGood(node, at int) (await func()) {
	s.Retire(node)
	s.awaitDown(at, node)
	db := s.Node(at).DB()
	return s.inBackground(func() error { return db.Remove(s.asked, s.Node(node).ID()) })
}

// awaitOrder waits until the status describes the order of the changes with the given words.
func (s *stage) awaitOrder(node int, words string) (status kvstore.Status) {
	s.T.Helper()
	sim.WaitUntil(s.Cluster, time.Minute, words, func() bool {
		status, _ = s.Node(node).DB().Status(ctx)
		return status.Change != nil && strings.Contains(status.Change.Order, words)
	})
	return status
}

// interruptions returns how many moves have made way for another.
func (s *stage) interruptions() (n int) {
	s.epochs.mu.Lock()
	defer s.epochs.mu.Unlock()
	for number, e := range s.epochs.all {
		if before := s.epochs.all[number-1]; before != nil && before.Move != nil && e.Move != nil && e.Move.Since == number {
			n++
		}
	}
	return n
}

func TestSimMissingReplicasComeFirst(t *testing.T) {
	for _, tt := range []struct {
		name                   string
		nodes, owners, members int
		change                 kvstore.Change
	}{
		{"join", 5, 0, 5, swapping([]int{5})},
		{"leave", 6, 0, 4, swapping(nil, 5)},
		{"swap", 5, 0, 4, swapping([]int{5}, 4)},
		{"weight", 5, 0, 4, kvstore.Change{Weights: map[string]float64{"n4": 3}}},
		{"zone", 5, 0, 4, kvstore.Change{Zones: map[string]string{"n4": "west"}}},
		{"N", 5, 0, 4, kvstore.Change{N: 4}},
		{"Owners", 5, 5, 5, kvstore.Change{Weights: map[string]float64{"n5": 1}}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			slowlyStaged(t, kvtest.Options{Nodes: tt.nodes, Spares: 6 - tt.nodes}, tt.owners, func(s *stage) {
				if tt.owners > 0 {
					s.Restart(5)
					sim.AwaitStableMembership(s.Cluster)
				}
				awaitChange := s.inBackground(func() error {
					if tt.name == "leave" {
						return s.Node(5).DB().Leave(s.asked)
					}
					for _, err := range s.Node(0).DB().Change(s.asked, tt.change) {
						if err != nil {
							return err
						}
					}
					return nil
				})
				if tt.change.Add != nil {
					s.await("the hold", func(_ int, place *probe.Place) bool { return place.Holds != nil })
					s.Restart(5)
				}
				s.awaitMove()
				s.write(0, s.keys[:10])
				if tt.owners > 0 {
					s.Retire(1)
				} else {
					s.removeForGood(1, 2)
				}
				s.awaitOrder(0, "the replicas of n1 are restored first")
				s.write(2, s.keys[5:15])
				s.delete(3, s.keys[15:])
				// The autoscaler gives up on a change that is blocked.
				require.Empty(s.T, s.awaitOrder(0, "restored first").Change.Waiting)

				s.await("the replacement", func(_ int, place *probe.Place) bool { return place.Ring.Index("n1") < 0 })
				require.False(s.T, s.place(0).Settled(), "the change is still to come")
				awaitChange()
				s.look(0)
				s.judge(tt.members)
				require.Equal(s.T, 1, s.interruptions())
			})
		})
	}
}

func TestSimAChangeIsInterruptedOnce(t *testing.T) {
	slowlyStaged(t, kvtest.Options{Nodes: 6, Spares: 1}, 0, func(s *stage) {
		s.beginSlowJoin(6)
		// The first proposer is the one that dies.
		awaitRemoval := s.removeForGood(0, 5)
		s.awaitOrder(5, "restored first")
		require.NoError(s.T, s.Node(6).DB().Ready(ctx))
		s.Crash(1)
		s.Restart(1)
		awaitRemoval()
		s.awaitMove()

		// Every member restarts, one at a time.
		for node := 1; node <= 6; node++ {
			s.Stop(node)
			s.Restart(node)
			require.NoError(s.T, s.Node(node).DB().Ready(ctx))
			time.Sleep(5 * time.Second)
		}
		awaitRemoval = s.removeForGood(2, 5)
		s.awaitOrder(5, "the replicas of n2 are restored after this move, because it has already waited")
		awaitRemoval()
		s.judge(5)
		require.Equal(s.T, 1, s.interruptions())
	})
}

func TestSimAFullReplacementResumesTheJoin(t *testing.T) {
	slowlyStaged(t, kvtest.Options{Nodes: 5, Spares: 1}, 0, func(s *stage) {
		s.beginSlowJoin(5)
		awaitRemoval := s.removeForGood(1, 0)
		s.awaitOrder(0, "restored first")
		disk := s.Node(3).Disk()
		disk.SetCapacity(disk.Used())
		s.await("the cancellation", func(_ int, place *probe.Place) bool { return !place.PostponesChange() })
		s.awaitMove()
		require.True(s.T, s.place(0).HoldsData(5))
		awaitRemoval()
		disk.SetCapacity(1 << 40)
		s.judge(5)
		require.Equal(s.T, 1, s.interruptions())
	})
}

func TestSimAJoinForSpaceIsNotInterrupted(t *testing.T) {
	slowlyStaged(t, kvtest.Options{Nodes: 5, Spares: 1}, 0, func(s *stage) {
		s.beginSlowJoin(5)
		disk := s.Node(3).Disk()
		disk.SetCapacity(disk.Used() + 300_000)
		awaitRemoval := s.removeForGood(1, 0)
		s.awaitOrder(0, "because n3 may have too little free space")
		sim.WaitUntil(s.Cluster, 20*time.Minute, "the join", func() bool { return !s.place(0).Standing(5).Joining })
		disk.SetCapacity(1 << 40)
		awaitRemoval()
		s.judge(5)
		require.Zero(s.T, s.interruptions())
	})
}

// TestSimAnInterruptionOutlastsARestart has all members lose their memory at once, between two lost owners.
func TestSimAnInterruptionOutlastsARestart(t *testing.T) {
	interruptions := func(t *testing.T) (n int) {
		slowlyStaged(t, kvtest.Options{Nodes: 6, Spares: 1}, 0, func(s *stage) {
			s.beginSlowJoin(6)
			s.removeForGood(0, 5)()
			s.awaitMove()
			for node := 1; node <= 6; node++ {
				s.Crash(node)
			}
			for node := 1; node <= 6; node++ {
				s.Restart(node)
			}
			s.Ready()
			s.removeForGood(2, 5)()
			s.awaitSlowChange(5)
			s.judge(5)
			n = s.interruptions()
		})
		return n
	}
	require.Equal(t, 1, interruptions(t))
	t.Run("without AbortOnce", func(t *testing.T) {
		sim.DisableRule(t, defences.MissingFirstOnce)
		require.Equal(t, 2, interruptions(t))
	})
}

// TestSimTheNextChangeIsInterruptedToo checks that the members forget an interruption when its change ends.
func TestSimTheNextChangeIsInterruptedToo(t *testing.T) {
	slowlyStaged(t, kvtest.Options{Nodes: 5, Spares: 2}, 0, func(s *stage) {
		s.beginSlowJoin(5)
		s.removeForGood(0, 4)()
		s.awaitSlowChange(4)
		s.finish()
		s.beginSlowJoin(6)
		s.Crash(3)
		s.Restart(3)
		s.Ready()
		s.removeForGood(1, 4)()
		s.awaitSlowChange(4)
		s.judge(5)
		require.Equal(s.T, 2, s.interruptions())
	})
}

// TestSimAnInterruptedJoinDropsItsCopies deletes and purges the keys that a joiner has copied, while its join waits.
func TestSimAnInterruptedJoinDropsItsCopies(t *testing.T) {
	revivedKeys := func(t *testing.T) (n int) {
		slowlyStaged(t, kvtest.Options{Nodes: 5, Spares: 1}, 0, func(s *stage) {
			s.beginSlowJoin(5)
			s.await("some copies", func(int, *probe.Place) bool { return len(sim.LocalRecords(s.Cluster, 5)) > 30 })
			awaitRemoval := s.removeForGood(1, 0)
			s.awaitOrder(0, "restored first")
			for i := range 600 {
				require.NoError(s.T, s.Node(0).DB().Delete(ctx, fmt.Sprint("bulk", i)))
			}
			// Nothing is purged during a move, so keep the join from beginning again.
			s.ignore(replica.OpReport, 5)
			awaitRemoval()
			time.Sleep(sim.TwoRounds)
			require.Zero(s.T, s.rounds())
			s.finish()
			for key, held := range sim.LocalRecords(s.Cluster, 5) {
				if strings.HasPrefix(key, "bulk") && !held.Tombstone {
					n++
				}
			}
		})
		return n
	}
	require.Zero(t, revivedKeys(t))
	t.Run("without DropFirst", func(t *testing.T) {
		sim.DisableRule(t, defences.DropFirst)
		require.NotZero(t, revivedKeys(t))
	})
}

// TestSimAbortOfAnInterruptedJoin checks that an abort rolls back both the join and the removal.
func TestSimAbortOfAnInterruptedJoin(t *testing.T) {
	slowlyStaged(t, kvtest.Options{Nodes: 5, Spares: 1}, 0, func(s *stage) {
		s.beginSlowJoin(5)
		s.Retire(1)
		s.awaitDown(0, 1)
		removal := make(chan error, 1)
		s.asking.Go(func() { removal <- s.Node(0).DB().Remove(s.asked, "n1") })
		s.awaitOrder(0, "restored first")
		require.NoError(s.T, s.Node(2).DB().AbortChange(ctx))
		require.ErrorIs(s.T, <-removal, kvstore.ErrAborted)
		s.finish()
		s.write(0, s.keys)
		s.removeForGood(1, 0)()
		s.judge(4)
	})
}

// TestSimAMoveOutlastsItsSource removes an old owner in the middle of a move that is not interrupted.
func TestSimAMoveOutlastsItsSource(t *testing.T) {
	slowlyStaged(t, kvtest.Options{Nodes: 3, Spares: 1}, 0, func(s *stage) {
		s.beginSlowJoin(3)
		move, total := s.place(3).MoveID(), s.pending(3)
		sim.WaitUntil(s.Cluster, 20*time.Minute, "half of the move", func() bool { return s.pending(3) < total/2 })
		awaitRemoval := s.removeForGood(1, 0)
		s.awaitOrder(0, "after this move")
		require.Equal(s.T, move, s.place(3).MoveID())
		require.Less(s.T, s.pending(3), total/2)
		s.write(0, s.keys)
		awaitRemoval()
		s.judge(3)
		require.Less(s.T, probe.Mover(s.Node(3).DB()).Counts.BytesIn.Load(), uint64(600*2000*5/4))
	})
}
