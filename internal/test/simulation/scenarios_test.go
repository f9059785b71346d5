//go:build system || invariants

package simulation

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/kvtest"
)

// TestSimService has the seeds take turns at the scenarios. Each ends with three owners, and with all that was written.
func TestSimService(t *testing.T) {
	effort.SkipInQuickRun(t)
	effort.SkipInRaceRun(t)
	kvtest.Seeds(t, len(scenarios), func(t *testing.T, seed uint64) {
		sc := scenarios[seed%uint64(len(scenarios))]
		t.Log(sc.name)
		sc.run(t, seed)
	})
}

func slowMoves(_ int, o *kvstore.Options) { o.MoveBytesPerSecond = 1000 }

var scenarios = []scenario{
	{name: "ten empty instances start", instances: 10, play: func(s *service) {
		require.Equal(s.T, []int{0, 1, 2}, s.owners())
		require.Contains(s.T, s.status().String(), "standby")
	}},
	{name: "surge instances find silent seeds", instances: 3, play: func(s *service) {
		s.Partition([]int{0, 1, 2})
		for i := 3; i < 7; i++ {
			s.Restart(i)
		}
		time.Sleep(15 * time.Second)
		for i := 3; i < 7; i++ {
			require.Nil(s.T, s.Node(i).DB().Ring())
		}
		s.Heal()
	}},
	{name: "a deploy replaces names and disks", instances: 3, play: func(s *service) {
		s.underLoad(func() {
			for i := range 6 {
				s.start((i + 3) % 5)
				s.stop(i % 5)
			}
		})
	}},
	{name: "persistent instances restart in turn", instances: 4, persistent: true, play: func(s *service) {
		s.underLoad(func() {
			for _, i := range s.dice.Perm(4) {
				s.stop(i)
				time.Sleep(s.dice.upTo(8 * time.Second))
				s.start(i)
			}
		})
		for p := range 16 {
			require.EqualValues(s.T, 1, s.Node(0).DB().Ring().Changed(p))
		}
	}},
	{name: "all standbys are killed", instances: 7, play: func(s *service) {
		for i := 3; i < 7; i++ {
			s.destroy(s.Cluster, i)
		}
		s.Stop(1)
		s.start(1)
		s.write(s.Node(1).DB())
		require.Len(s.T, s.status().Members, 7, "it has not waited for them to be dropped")
	}},
	{name: "scaling down stops every owner", instances: 6, play: stopAllOwners},
	{name: "scaling down stops every persistent owner", instances: 6, persistent: true, play: stopAllOwners},
	{name: "scaling down has any victims", instances: 3, play: func(s *service) {
		s.underLoad(func() {
			s.start(3, 4, 5, 6, 7, 8, 9, 10, 11)
			s.stop(s.dice.Perm(machines)[3:]...)
		})
	}},
	{name: "all instances are told to stop before new ones start", instances: 3, play: func(s *service) {
		for i := range 3 {
			s.terminate(s.Cluster, i)
		}
		time.Sleep(s.dice.upTo(5 * time.Second))
		s.start(3, 4, 5)
		for i := range 3 {
			require.NoError(s.T, s.exited(s.Cluster, i))
		}
	}},
	{name: "two persistent owners stop without standbys", instances: 3, persistent: true, play: stopTwo},
	{name: "two stop without Owners", instances: 3, persistent: true, tune: func(_ int, o *kvstore.Options) { o.Owners = 0 }, play: stopTwo},
	{name: "all persistent instances stop together", instances: 5, persistent: true, play: func(s *service) {
		began := s.Now()
		s.stop(s.dice.Perm(5)...)
		require.Less(s.T, s.Now()-began, 6*time.Second)
		s.start(0, 1, 2, 3, 4)
		s.awaitRest()
		require.Equal(s.T, []int{0, 1, 2}, s.owners())
	}},
	{name: "an owner dies and returns late", instances: 4, play: func(s *service) {
		s.Crash(2)
		began := s.Now()
		time.Sleep(s.replaceAfter / 2)
		require.NoError(s.T, s.Node(3).DB().Health(s.ctx), "its replacement serves meanwhile")
		s.awaitRest()
		require.InDelta(s.T, s.replaceAfter.Seconds()+5, (s.Now() - began).Seconds(), 5, "it takes SuspectAfter to miss a silent machine")
		for range 20 {
			s.write(s.Node(3).DB())
		}
		s.start(4, 5)
		s.stop(0, 1) // no member is left that it knows
		time.Sleep(time.Minute)
		for _, n := range s.Running() {
			require.NoError(s.T, probe.Compact(n.DB()))
		}
		s.Restart(2)
	}},
	{name: "an owner stops while another is dead", instances: 5, play: func(s *service) {
		s.destroy(s.Cluster, 0)
		s.stop(1)
	}},
	{name: "a successor dies", instances: 4, tune: slowMoves, play: func(s *service) {
		s.terminate(s.Cluster, 2)
		s.await("the move", func() bool { return s.status().Members[3].Partitions > 0 })
		s.destroy(s.Cluster, 3)
		s.start(4)
		require.Equal(s.T, []int{0, 1, 4}, s.owners(), "a new instance is ready only after the handover")
		require.NoError(s.T, s.exited(s.Cluster, 2))
	}},
	{name: "no successor comes in time", instances: 3, play: func(s *service) {
		s.terminate(s.Cluster, 2)
		err := s.exited(s.Cluster, 2)
		require.ErrorIs(s.T, err, kvstore.ErrNotReady)
		require.ErrorContains(s.T, err, "start another instance")
		s.Restart(3)
		require.Less(s.T, s.awaitRest(), s.replaceAfter/2, "its disk is known to be gone")
	}},
	{name: "an owner and all standbys are isolated", instances: 6, play: func(s *service) {
		before := s.status().Epoch
		s.Partition([]int{1, 2})
		s.keepsOwners()
		require.Equal(s.T, before, s.status().Epoch)
		s.write(s.Node(1).DB())
		s.Heal()
	}},
	{name: "a zone fails", instances: 5, tune: func(i int, o *kvstore.Options) { o.Zone = fmt.Sprint(i % 3) }, play: func(s *service) {
		s.Crash(2)
		require.Contains(s.T, s.keepsOwners(), `nobody in its zone "2" answers`)
		s.start(5)
		s.awaitRest()
		require.Equal(s.T, []int{0, 1, 5}, s.owners())
	}},
	{name: "the only standby is a proxy", instances: 4, tune: func(i int, o *kvstore.Options) { o.Proxy = i == 3 }, play: func(s *service) {
		s.Crash(2)
		require.Contains(s.T, s.keepsOwners(), "no standby can take the place")
		s.start(4)
	}},
	{name: "an owner dies, and then its successor", instances: 4, tune: slowMoves, play: func(s *service) {
		s.destroy(s.Cluster, 2)
		s.await("the move", func() bool { return s.status().Members[3].Partitions > 0 })
		s.destroy(s.Cluster, 3)
		time.Sleep(2 * s.replaceAfter)
		require.Equal(s.T, []int{0, 1, 2}, s.owners(), "the quorum has not shrunk")
		s.write(s.Node(0).DB())
		s.start(4)
	}},
	{name: "an owner that was given up returns, and another dies", instances: 4, tune: slowMoves, play: func(s *service) {
		s.Crash(2)
		s.write(s.Node(0).DB())
		s.await("the move", func() bool { return s.status().Members[3].Partitions > 0 })
		s.destroy(s.Cluster, 0)
		s.Restart(2)
	}},
	{name: "an owner dies during a handover", instances: 5, tune: slowMoves, play: func(s *service) {
		s.grace = time.Minute
		s.terminate(s.Cluster, 2)
		time.Sleep(s.dice.upTo(2 * time.Second))
		s.destroy(s.Cluster, 1)
		require.NoError(s.T, s.exited(s.Cluster, 2))
	}},
	{name: "an owner restarts, and is told to stop again at once", instances: 3, persistent: true, play: func(s *service) {
		s.stop(1)
		s.Restart(1)
		s.Ready()
		stopTwo(s)
	}},
	{name: "a client outlives all instances that it knew", instances: 3, play: func(s *service) {
		client := s.Client(nil)
		for i := range 3 {
			s.start(i + 3)
			s.stop(i)
			_, err := client.Get(s.ctx, "1")
			require.NoError(s.T, err)
		}
	}},
	{name: "an operator takes owners out", instances: 5, play: func(s *service) {
		require.NoError(s.T, s.Node(2).DB().Leave(s.ctx))
		s.destroy(s.Cluster, 1)
		require.NoError(s.T, s.Node(0).DB().Remove(s.ctx, "n1-0"))
		require.Equal(s.T, []int{0, 3, 4}, s.owners())
	}},
	{name: "most owners are lost", instances: 5, play: func(s *service) {
		s.awaitRest()
		s.destroy(s.Cluster, 1)
		s.destroy(s.Cluster, 2)
		require.Contains(s.T, s.keepsOwners(), "ForceRecoverWithDataLoss")
		_, err := s.Node(oneOf(s.dice, 0, 3)).DB().ForceRecoverWithDataLoss(s.ctx, "n1-0", "n2-0")
		require.NoError(s.T, err)
	}},
	{name: "a deploy lowers Owners", instances: 5, tune: func(_ int, o *kvstore.Options) { o.Owners = 5 }, play: func(s *service) {
		s.tune = nil
		s.underLoad(func() {
			for i := range 5 {
				require.Len(s.T, s.owners(), 5)
				s.start(i + 5)
				s.stop(i)
			}
		})
	}},
	{name: "a cluster takes up Owners", instances: 5, persistent: true, tune: func(_ int, o *kvstore.Options) { o.Owners = 0 }, play: func(s *service) {
		s.tune = nil
		for i := range 5 {
			require.Len(s.T, s.owners(), 5)
			s.stop(i)
			s.start(i)
		}
	}},
	{name: "an owner has too much to hand over", instances: 3, tune: func(_ int, o *kvstore.Options) { o.MoveBytesPerSecond = 10 }, play: func(s *service) {
		s.await("the warning", func() bool { return len(s.status().Limits) > 0 })
		require.Regexp(s.T, "handover.*StopWithin", s.status().String())
	}},
}

func stopAllOwners(s *service) {
	s.underLoad(func() { s.stop(0, 1, 2) })
	require.Equal(s.T, []int{3, 4, 5}, s.owners())
}

func stopTwo(s *service) {
	s.terminate(s.Cluster, 1)
	s.terminate(s.Cluster, 2)
	time.Sleep(10 * time.Second)
	require.Equal(s.T, 1, len(s.stopping[1].result)+len(s.stopping[2].result), "one has the turn")
	s.write(s.Node(0).DB())
	first := 1 + len(s.stopping[2].result)
	for _, i := range []int{first, 3 - first} {
		require.NoError(s.T, s.exited(s.Cluster, i))
		s.start(i)
	}
}

// Standbys that have come and gone leave nothing behind. Under KVTEST_SIZE=torture they are 1,000.
func TestSimStandbysLeaveNothing(t *testing.T) {
	effort.SkipInQuickRun(t)
	effort.SkipInRaceRun(t)
	many := 30
	if effort.IsTortureRun() {
		many = 990
	}
	scenario{instances: 3, play: func(s *service) {
		sizesAfter := func(standbys int) []int {
			for n := range standbys {
				s.start(3 + n%9)
				s.write(s.Node(3 + n%9).DB())
				s.stop(3 + n%9)
			}
			s.awaitRest()
			db := s.Node(0).DB()
			epoch, _ := probe.Store(db).Place().AppendBinary(nil)
			counter, err := db.Get(s.ctx, "count")
			require.NoError(s.T, err)
			return []int{len(epoch), len(probe.Cluster(db).GossipStates()), len(counter.Value), len(counter.Version.String())}
		}
		before, after := sizesAfter(10), sizesAfter(many)
		s.T.Log("epoch, gossip, counter, its version:", before, after)
		for i := range before {
			require.LessOrEqual(s.T, after[i], 2*before[i])
		}
	}}.run(t, 1)
}
