//go:build system || invariants

package nodetest

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// threeCentres is the third layout of docs/deploying.md. The first two centres are near each other, and have a majority
// of the owners. The third is far from both.
func threeCentres() *kvtest.Options {
	const nodesEach = 3
	position := []time.Duration{0, 10 * time.Millisecond, 60 * time.Millisecond}
	return &kvtest.Options{
		Nodes: nodesEach * len(position),
		Configure: func(i int, o *kvstore.Options) {
			o.DataCenter, o.Partitions = fmt.Sprint("centre", i/nodesEach), 4
			o.Read, o.Write = kvstore.LocalQuorum, kvstore.LocalQuorum
		},
		Distance: func(from, to int) time.Duration { return (position[from/nodesEach] - position[to/nodesEach]).Abs() },
	}
}

// TestStrongCallsInThreeCentres follows the advice of docs/deploying.md, and shows what happens without it.
func TestStrongCallsInThreeCentres(t *testing.T) {
	sim.RunWhenReady(t, threeCentres(), func(t *testing.T, c *kvtest.Cluster) {
		near, far := c.Node(0).DB(), c.Node(8).DB()
		for name, missesWrite := range map[string]func(*testing.T, *race) bool{
			"IfUnchanged": overwritesPut,
			"Touch":       undoesDelete,
		} {
			misses := func(level kvstore.Consistency) (n int) {
				for lag := time.Duration(0); lag < 150*time.Millisecond; lag += 10 * time.Millisecond {
					if missesWrite(t, &race{near, far, fmt.Sprint(name, level, lag), level, lag}) {
						n++
					}
				}
				return n
			}
			require.Positive(t, misses(kvstore.LocalQuorum), name)
			require.Zero(t, misses(kvstore.Quorum), name)
		}
	})
}

// A race has one node make a plain write of a key at a level, and another one a strong call some time later.
type race struct {
	strong, plain *kvstore.DB
	key           string
	level         kvstore.Consistency
	lag           time.Duration
}

// overwritesPut reports whether a condition holds although a put has succeeded before it.
func overwritesPut(t *testing.T, r *race) bool {
	version, err := r.strong.Put(ctx, r.key, []byte("first"), kvstore.All)
	require.NoError(t, err)
	_, err = r.plain.Put(ctx, r.key, []byte("second"), r.level)
	require.NoError(t, err)
	time.Sleep(r.lag)
	_, err = r.strong.Put(ctx, r.key, []byte("third"), kvstore.IfUnchanged(version))
	if err != nil {
		require.ErrorIs(t, err, kvstore.ErrConflict)
	}
	return err == nil
}

// undoesDelete reports whether a key stays after a delete and a Touch, which may overlap.
func undoesDelete(t *testing.T, r *race) bool {
	_, err := r.strong.Put(ctx, r.key, []byte("session"), kvstore.All)
	require.NoError(t, err)
	deleted := make(chan error)
	go func() { deleted <- r.plain.Delete(ctx, r.key, r.level) }()
	time.Sleep(r.lag)
	if err := r.strong.Touch(ctx, r.key, time.Hour); err != nil {
		require.ErrorIs(t, err, kvstore.ErrNotFound)
	}
	require.NoError(t, <-deleted)
	_, err = r.strong.Get(ctx, r.key, kvstore.All)
	if errors.Is(err, kvstore.ErrNotFound) {
		return false
	}
	require.NoError(t, err)
	return true
}
