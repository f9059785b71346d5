//go:build system || invariants

package integration_test

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// reads requires that Scan, GetMany and Get through a node give the last values.
func (s *stage) reads(node int, level kvstore.Consistency) {
	s.T.Helper()
	db, scanned := s.Node(node).DB(), map[string]string{}
	for it, err := range db.Scan(ctx, level) {
		require.NoError(s.T, err)
		require.NotContains(s.T, scanned, it.Key)
		scanned[it.Key] = string(it.Value)
	}
	items, err := db.GetMany(ctx, s.keys, level)
	require.NoError(s.T, err)
	for i, key := range s.keys {
		it, err := db.Get(ctx, key, level)
		if !errors.Is(err, kvstore.ErrNotFound) {
			require.NoError(s.T, err)
		}
		require.Equal(s.T, slices.Repeat([]string{s.want(key)}, 3), []string{scanned[key], string(items[i].Value), string(it.Value)}, "%s at %v through node %d", key, level, node)
	}
}

// serves requires that the nodes write, delete and read at a level in the joint epoch.
func (s *stage) serves(level kvstore.Consistency, nodes ...int) {
	s.T.Helper()
	for _, node := range nodes {
		s.write(node, s.keys[:3], level)
		s.delete(node, s.keys[node%3:][:1], level)
		time.Sleep(10 * time.Millisecond) // for the owners beyond the level
		s.reads(node, level)
	}
	require.NotNil(s.T, s.place(nodes[0]).Move, "the move was to be held")
}

// eachLevel runs a test for each level, so that reads at one have not repaired the new owners for
// those at the next. As one among many tests it takes Quorum alone.
func eachLevel(t *testing.T, atLeast int, test func(t *testing.T, level kvstore.Consistency)) {
	for _, level := range []kvstore.Consistency{kvstore.One, kvstore.Quorum, kvstore.All, kvstore.AtLeast(atLeast), kvstore.LocalOne, kvstore.LocalQuorum, kvstore.EachQuorum} {
		if sim.ShouldRunAllSeeds() || level == kvstore.Quorum {
			t.Run(level.String(), func(t *testing.T) { test(t, level) })
		}
	}
}

// TestSimJointOneToThree: two of three new owners have nothing, and every level is served. Without
// the only old owner reads fail; they never say "not found".
func TestSimJointOneToThree(t *testing.T) {
	eachLevel(t, 1, func(t *testing.T, level kvstore.Consistency) {
		staged(t, 1, kvtest.Options{Nodes: 1, Spares: 2}, nil, func(s *stage) {
			s.hold(swapping([]int{1, 2}))
			s.Partition([]int{0})
			_, err := s.Node(1).Get(ctx, s.keys[0], level)
			require.True(s.T, kvstore.Retryable(err), "%v", err)
			s.Heal()
			time.Sleep(sim.MaxRedialTime)
			s.serves(level, 2, 1, 0)
			s.judge(3)
		})
	})
}

// TestSimJointThreeToSix: some partitions get three new owners at once. Every level is served, and
// with one old owner down every level but All.
func TestSimJointThreeToSix(t *testing.T) {
	eachLevel(t, 2, func(t *testing.T, level kvstore.Consistency) {
		staged(t, 1, kvtest.Options{Nodes: 3, Spares: 3}, nil, func(s *stage) {
			s.hold(swapping([]int{3, 4, 5}))
			s.Stop(1)
			if level == kvstore.All {
				_, err := s.Node(4).Get(ctx, s.keys[0], level)
				require.True(s.T, kvstore.Retryable(err), "%v", err)
			} else {
				s.serves(level, 4, 2)
			}
			s.Restart(1)
			s.Settle()
			s.serves(level, 5, 1)
			s.judge(6)
		})
	})
}

// TestSimJointTwoCentres: both data centres replace an owner, and one has an old owner down.
func TestSimJointTwoCentres(t *testing.T) {
	effort.SkipInQuickRun(t)
	o := kvtest.Options{Nodes: 6, Spares: 2, Configure: func(i int, o *kvstore.Options) { o.DataCenter = fmt.Sprint("dc", i%2) }}
	eachLevel(t, 4, func(t *testing.T, level kvstore.Consistency) {
		staged(t, 1, o, nil, func(s *stage) {
			s.hold(swapping([]int{6, 7}, 4, 5))
			if level != kvstore.All {
				s.Stop(2)
			}
			s.serves(level, 6, 7, 4)
			if level == kvstore.LocalOne || level == kvstore.LocalQuorum {
				s.Partition([]int{1, 3, 5, 7})
				s.serves(level, 6)
			}
		})
	})
}

// TestSimJointNewCentre: in a data centre that has only new owners local levels are unavailable
// until the move has ended, and the others are served.
func TestSimJointNewCentre(t *testing.T) {
	o := kvtest.Options{Nodes: 3, Spares: 3, Configure: func(i int, o *kvstore.Options) { o.DataCenter = fmt.Sprint("dc", i/3) }}
	staged(t, 1, o, nil, func(s *stage) {
		s.hold(swapping([]int{3, 4, 5}))
		for _, level := range []kvstore.Consistency{kvstore.LocalOne, kvstore.LocalQuorum} {
			_, err := s.Node(3).Get(ctx, s.keys[0], level)
			require.ErrorIs(s.T, err, kvstore.ErrUnavailable)
			_, err = s.Node(3).GetMany(ctx, s.keys, level)
			require.ErrorIs(s.T, err, kvstore.ErrUnavailable)
			err = nil
			for _, err = range s.Node(3).Scan(ctx, level) {
			}
			require.ErrorIs(s.T, err, kvstore.ErrUnavailable)
			s.serves(level, 0)
		}
		s.serves(kvstore.One, 3)
		s.serves(kvstore.EachQuorum, 4)
		s.finish()
		s.reads(5, kvstore.LocalOne)
		s.judge(6)
	})
}
