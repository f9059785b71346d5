//go:build system || invariants

package simulation

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
)

// These tests play what platforms do in earnest: they stop instances seconds apart, and while data takes its time.

// once plays a scenario with one seed.
func (sc scenario) once(t *testing.T) {
	effort.SkipInQuickRun(t)
	effort.SkipInRaceRun(t)
	sc.run(t, 1)
}

// ballastRate is the bytes a second at which moves go in tests with ballast.
const ballastRate = 10_000

func atBallastRate(_ int, o *kvstore.Options) { o.MoveBytesPerSecond = ballastRate }

// addBallast writes as much as takes so long to move at ballastRate.
func (s *service) addBallast(takes time.Duration) {
	random, value := rand.NewChaCha8([32]byte{}), make([]byte, ballastRate/4)
	for range 4 * takes / time.Second {
		random.Read(value)
		_, err := s.Running()[0].DB().Put(s.ctx, fmt.Sprint(len(s.ledger)), value)
		require.NoError(s.T, err)
		s.ledger = append(s.ledger, string(value))
	}
}

// stopAt signals the machines from 0 on, each so many seconds from now, and gives what their Shutdowns return.
func (s *service) stopAt(seconds ...int) (unsafe []error) {
	began := s.Now()
	for i, at := range seconds {
		time.Sleep(began + time.Duration(at)*time.Second - s.Now())
		s.terminate(s.Cluster, i)
	}
	for i := range seconds {
		err := s.exited(s.Cluster, i)
		if err != nil {
			unsafe = append(unsafe, err)
		}
	}
	return unsafe
}

// A handover takes 15 of the 25 s that an owner has, so two in a row are too long, and so is one that begins again late.
func TestSimOwnersStopSecondsApart(t *testing.T) {
	for _, c := range []struct {
		seconds []int
		late    int // how many may exit before their handover has ended
	}{{[]int{0, 1, 2}, 0}, {[]int{0, 6, 6}, 0}, {[]int{0, 9, 9}, 0}, {[]int{0, 1, 13}, 0}, {[]int{0, 6, 11}, 1}} {
		t.Run(fmt.Sprint(c.seconds), scenario{instances: 6, tune: atBallastRate, play: func(s *service) {
			s.addBallast(15 * time.Second)
			unsafe := s.stopAt(c.seconds...)
			require.LessOrEqual(s.T, len(unsafe), c.late, errors.Join(unsafe...))
		}}.once)
	}
}

func fiveOwners(_ int, o *kvstore.Options) { o.Owners, o.Expect = 5, 5 }

func TestSimOwnersTakeOverWithoutStandbys(t *testing.T) {
	for name, sc := range map[string]scenario{
		"two stop":                 {play: func(s *service) { s.underLoad(func() { s.stop(1, 2) }) }},
		"two persistent ones stop": {persistent: true, play: func(s *service) { s.underLoad(func() { s.stop(3, 4) }) }},
		"one dies and one stops": {play: func(s *service) {
			s.destroy(s.Cluster, 1)
			s.stop(2)
		}},
		"persistent ones are scaled away in turn": {persistent: true, play: func(s *service) {
			s.stop(4)
			s.await("four owners", func() bool { return len(s.owners()) == 4 })
			s.stop(3)
		}},
	} {
		sc.instances, sc.tune = 5, fiveOwners
		t.Run(name, sc.once)
	}
}

func TestSimOwnersThatReturnKeepTheirData(t *testing.T) {
	tune := func(i int, o *kvstore.Options) {
		fiveOwners(i, o)
		o.MoveBytesPerSecond = 10
	}
	scenario{instances: 5, owners: 5, persistent: true, tune: tune, play: func(s *service) {
		s.grace = 3 * time.Second
		require.NotEmpty(s.T, s.stopAt(0, 0), "their move has not ended")
		s.Restart(0)
		s.Restart(1)
		took := s.await("the end of the move", func() bool { return s.status().Ready && s.status().Change == nil })
		require.Less(s.T, took, 15*time.Second)
		require.Len(s.T, s.owners(), 5)
	}}.once(t)
}

func TestSimOwnersReturnToLowOrdinals(t *testing.T) {
	inZones := func(i int, o *kvstore.Options) { o.NodeID, o.Zone = fmt.Sprint("pod-", i), fmt.Sprint(i%3) }
	scenario{instances: 6, persistent: true, tune: inZones, play: func(s *service) {
		for i := range 2 {
			s.Crash(i + 1)
			s.await("its replacement", func() bool { return slices.Contains(s.owners(), i+4) })
			s.Restart(i + 1)
		}
		s.balanced = []*kvstore.DB{s.Node(0).DB()}
		s.awaitRest()
		s.await("the return", func() bool { return slices.Equal(s.owners(), []int{0, 1, 2}) })
		s.underLoad(func() { s.stop(3, 4, 5) })
	}}.once(t)
}

// The pods of a StatefulSet that is scaled to zero call Shutdown when their requests have ended, and so seconds apart.
func TestSimAFullStopLeavesTheDataOnLowOrdinals(t *testing.T) {
	for _, seconds := range [][]int{{0, 0, 0, 5, 5}, {0, 0, 5, 5, 5}, {0, 1, 2, 7, 7, 7}} {
		t.Run(fmt.Sprint(seconds), scenario{instances: len(seconds), persistent: true, play: func(s *service) {
			s.awaitRest()
			require.Empty(s.T, s.stopAt(seconds...))
			for i := 3; i < len(seconds); i++ {
				s.destroy(s.Cluster, i)
			}
			s.start(0, 1, 2)
			require.Equal(s.T, []int{0, 1, 2}, s.owners())
		}}.once)
	}
}

// An eviction of the owners begins like a full stop. A long drain may have left them little of StopWithin.
func TestSimLowOrdinalsHandOverToStandbysThatStay(t *testing.T) {
	for _, c := range []struct {
		left    time.Duration // for Shutdown
		seconds []int
	}{{25 * time.Second, []int{0, 0, 6}}, {9 * time.Second, []int{0, 0, 2}}, {4 * time.Second, []int{0, 0, 0}}} {
		t.Run(fmt.Sprint(c.left, c.seconds), scenario{instances: 6, persistent: true, play: func(s *service) {
			s.awaitRest()
			s.grace = c.left
			require.Empty(s.T, s.stopAt(c.seconds...))
			require.Subset(s.T, s.owners(), []int{3, 4}, "only the last owner may have taken a turn instead")
		}}.once)
	}
}

// A platform deletes a pod that has crashed without any Shutdown, as soon as a new one is ready.
func TestSimRollbackWaitsForMissingOwners(t *testing.T) {
	for name, zones := range map[string]int{"in one zone": 1, "with successors in other zones": 6} {
		tune := func(i int, o *kvstore.Options) {
			o.Zone, o.ReplaceAfter, o.MoveBytesPerSecond = fmt.Sprint(i%zones), 5*time.Minute, ballastRate
		}
		t.Run(name, scenario{instances: 3, tune: tune, play: func(s *service) {
			s.addBallast(5 * time.Second)
			for i := range 3 {
				s.destroy(s.Cluster, i)
				began := s.Now()
				s.start(i + 3)
				require.Equal(s.T, []int{i + 1, i + 2, i + 3}, s.owners())
				require.Less(s.T, s.Now()-began, 20*time.Second, "the new instance has not waited for ReplaceAfter")
			}
		}}.once)
	}
}

func TestSimNewInstancesDoNotWaitForPersistentOwners(t *testing.T) {
	scenario{instances: 3, persistent: true, play: func(s *service) {
		s.Crash(2)
		s.start(3)
		require.Equal(s.T, []int{0, 1, 2}, s.owners())
	}}.once(t)
}

// A dead owner that keeps its place lets the next kill take the majority, and a new instance then waits for most members.
func TestSimADeadOwnerIsReplacedBesideOneThatStalls(t *testing.T) {
	scenario{instances: 4, play: func(s *service) {
		s.destroy(s.Cluster, 2)
		for range 3 {
			time.Sleep(s.replaceAfter * 2 / 3)
			s.Freeze(1, 8*time.Second)
		}
		time.Sleep(8 * time.Second)
		require.Equal(s.T, []int{0, 1, 3}, s.owners())
	}}.once(t)
}
