//go:build system || invariants

package simulation

import (
	"bytes"
	"fmt"
	"log/slog"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
)

// These tests run a StatefulSet beside other instances of the same service.

// withNames gives the machines these names. An instance declares a volume unless its name begins with "web".
func withNames(names ...string) func(int, *kvstore.Options) {
	return func(i int, o *kvstore.Options) {
		o.NodeID = names[i]
		o.Persistent = !strings.HasPrefix(names[i], "web")
	}
}

var twoSets = withNames("store-0", "store-1", "store-2", "new-0", "new-1", "new-2", "web-b2k4x", "web-m8q7z", "web-t5w9c")

func (s *service) change(c kvstore.Change) error {
	for _, err := range s.Running()[0].DB().Change(s.ctx, c) {
		if err != nil {
			return err
		}
	}
	return nil
}

func TestSimStandbysOfAnotherSetTakeNothing(t *testing.T) {
	scenario{instances: 3, persistent: true, tune: twoSets, play: func(s *service) {
		s.start(3, 4, 5, 6, 7, 8)
		require.Empty(s.T, s.keepsOwners())
		for _, n := range s.Running() {
			status, err := n.DB().Status(s.ctx)
			require.NoError(s.T, err)
			require.Empty(s.T, status.Advice, n.ID())
		}
		for i := 3; i < 9; i++ {
			s.destroy(s.Cluster, i)
		}
	}}.once(t)
}

func TestSimAStoppedSetKeepsItsData(t *testing.T) {
	for _, seconds := range [][]int{{0, 0, 0}, {0, 1, 2}, {0, 10, 20}} {
		t.Run(fmt.Sprint(seconds), scenario{instances: 3, persistent: true, tune: twoSets, play: func(s *service) {
			s.start(3, 4, 5, 6, 7, 8)
			unsafe := s.stopAt(seconds...)
			require.NotEmpty(s.T, unsafe)
			for _, err := range unsafe {
				require.ErrorIs(s.T, err, kvstore.ErrNotReady)
				require.ErrorContains(s.T, err, "its data is still on this volume")
			}
			time.Sleep(2 * s.replaceAfter)
			for i := 3; i < 9; i++ {
				s.destroy(s.Cluster, i)
			}
			s.start(0, 1, 2)
			require.Equal(s.T, []int{0, 1, 2}, s.owners())
		}}.once)
	}
}

func TestSimTwoLowPodsAreEvicted(t *testing.T) {
	pods := withNames("store-0", "store-1", "store-2", "store-3", "store-4")
	scenario{instances: 5, persistent: true, tune: pods, play: func(s *service) {
		s.awaitRest()
		require.Len(s.T, s.stopAt(0, 0), 1, "only one has had its turn")
		_, err := s.Node(2).Get(s.ctx, "1")
		require.Error(s.T, err)
		s.start(1)
		s.write(s.Node(1).DB())
		s.start(0)
	}}.once(t)
}

func TestSimASetIsScaledDown(t *testing.T) {
	tune := func(i int, o *kvstore.Options) {
		fiveOwners(i, o)
		o.NodeID = fmt.Sprint("store-", i)
	}
	for _, pause := range []time.Duration{0, 10 * time.Second, time.Minute} {
		t.Run(fmt.Sprint(pause), scenario{instances: 5, persistent: true, tune: tune, play: func(s *service) {
			s.underLoad(func() {
				s.stop(4)
				time.Sleep(pause)
				s.stop(3)
			})
		}}.once)
	}
	t.Run("and deployed", scenario{instances: 5, persistent: true, tune: tune, play: func(s *service) {
		s.underLoad(func() {
			s.stop(4)
			s.await("four owners", func() bool { return len(s.owners()) == 4 })
			s.stop(3)
			for i := 2; i >= 0; i-- {
				s.stop(i)
				s.start(i)
			}
		})
	}}.once)
}

// The instances declare volumes that they do not have.
func TestSimADeployOfRandomNamesHandsOver(t *testing.T) {
	pods := withNames("app-7d9f8-b2k4x", "app-7d9f8-m8q72", "app-7d9f8-t5w9c", "app-5c6b4-x7k2p", "app-5c6b4-b9d4m", "app-5c6b4-q3w84")
	scenario{instances: 3, persistent: true, tune: pods, play: func(s *service) {
		for old := range 3 {
			s.start(3 + old)
			s.stop(old)
			s.destroy(s.Cluster, old)
		}
	}}.once(t)
}

// weightsInManual returns the argument of the command with which the manual moves a cluster to another set.
func weightsInManual(t *testing.T) map[string]float64 {
	manual, err := os.ReadFile("../../../docs/deploying.md")
	require.NoError(t, err)
	command := regexp.MustCompile(`(?m)^kvctl change --weight (new-0\S+)$`).FindSubmatch(manual)
	require.NotNil(t, command)
	weights := map[string]float64{}
	for pair := range strings.SplitSeq(string(command[1]), ",") {
		id, weight, _ := strings.Cut(pair, "=")
		weights[id], err = strconv.ParseFloat(weight, 64)
		require.NoError(t, err)
	}
	return weights
}

func TestSimAnOperatorMovesTheDataToAnotherSet(t *testing.T) {
	weights := weightsInManual(t)
	scenario{instances: 3, persistent: true, tune: twoSets, play: func(s *service) {
		s.start(3, 4, 5)
		s.underLoad(func() {
			require.NoError(s.T, s.change(kvstore.Change{Weights: weights}))
			time.Sleep(time.Minute)
			s.stop(0, 1, 2)
		})
		require.Equal(s.T, []int{3, 4, 5}, s.owners())
	}}.once(t)
}

func TestSimGivingUpVolumes(t *testing.T) {
	scenario{instances: 3, persistent: true, tune: twoSets, play: func(s *service) {
		s.start(6, 7, 8)
		for _, c := range []kvstore.Change{
			{Weights: map[string]float64{"web-b2k4x": 1}},
			{Weights: map[string]float64{"store-2": 0}},
			{Remove: []string{"store-2"}},
		} {
			err := s.change(c)
			require.ErrorIs(s.T, err, kvstore.ErrInvalid)
			require.ErrorContains(s.T, err, "first roll all owners out without Persistent")
		}
		require.Empty(s.T, s.keepsOwners())

		s.tune = func(i int, o *kvstore.Options) {
			twoSets(i, o)
			o.Persistent = false
		}
		for i := 2; i >= 0; i-- {
			s.stop(i)
			s.start(i)
		}
		time.Sleep(5 * time.Second)
		s.underLoad(func() { s.stop(0, 1, 2) })
		require.Equal(s.T, []int{6, 7, 8}, s.owners())
	}}.once(t)
}

func TestSimSeedsWithVolumesBecomeTheOwners(t *testing.T) {
	pods := withNames("checkout-0", "checkout-1", "checkout-2", "web-a", "web-b", "web-c")
	scenario{instances: 6, persistent: true, tune: pods, play: func(s *service) {
		require.Empty(s.T, s.keepsOwners())
	}}.once(t)
}

func TestSimALaterDataCentreNeedsAnOperator(t *testing.T) {
	tune := func(i int, o *kvstore.Options) { o.DataCenter = []string{"east", "west"}[i/3] }
	for _, persistent := range []bool{false, true} {
		t.Run(fmt.Sprint("persistent=", persistent), scenario{instances: 3, owners: 6, persistent: persistent, tune: tune, play: func(s *service) {
			s.Restart(3)
			s.Restart(4)
			s.keepsOwners()
			require.ErrorContains(s.T, s.change(kvstore.Change{Weights: map[string]float64{"n3-0": 1}}), `"west" needs 3 owners`)
			s.Restart(5)
			require.Contains(s.T, s.keepsOwners(), "DB.Change with the Weights n3-0=1,n4-0=1,n5-0=1")
			require.NoError(s.T, s.change(kvstore.Change{Weights: map[string]float64{"n3-0": 1, "n4-0": 1, "n5-0": 1}}))
			require.Empty(s.T, s.status().Advice)
		}}.once)
	}
}

func TestSimAStandbyLeavesAndReturns(t *testing.T) {
	var log bytes.Buffer
	tune := func(i int, o *kvstore.Options) {
		o.NodeID = fmt.Sprint("store-", i)
		if i == 3 {
			o.Logger = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))
		}
	}
	scenario{instances: 3, persistent: true, tune: tune, play: func(s *service) {
		s.start(3)
		// The standby returns before, while and after the owners remove it.
		for pause := time.Millisecond; pause < time.Hour; pause *= 3 {
			s.stop(3)
			time.Sleep(pause)
			if pause > 2*time.Second {
				require.Len(s.T, s.status().Members, 3)
				require.Empty(s.T, s.status().Problems)
			}
			s.Restart(3)
			require.NoError(s.T, s.Node(3).DB().Ready(s.ctx))
			time.Sleep(5 * time.Second)
			s.write(s.Node(3).DB())
		}
		result, err := s.Node(0).DB().Compact(s.ctx, nil)
		require.NoError(s.T, err)
		require.Empty(s.T, result.SetAside)
		s.stop(3)
		require.Empty(s.T, log.String())

		s.start(3)
		s.Crash(3)
		time.Sleep(2 * s.replaceAfter)
		log.Reset()
		s.start(3)
		s.stop(3)
		require.NotContains(s.T, log.String(), "level=ERROR")
	}}.once(t)
}
