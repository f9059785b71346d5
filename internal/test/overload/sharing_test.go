//go:build system || invariants

package overload

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

// These tests check that a load gives way once other calls time out behind it.

// withinASecond returns a call that gives the inner one a timeout.
func withinASecond(call func(ctx context.Context, i int) error) func(int) error {
	return func(i int) error {
		limited, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		return call(limited, i)
	}
}

// loadFor runs workers that each apply one batch after another through the first node.
func loadFor(c *kvtest.Cluster, d time.Duration, workers, keysPerBatch int) *tally {
	var batches tally
	began := time.Now()
	together(workers, func(w int) {
		for i := 0; time.Since(began) < d; i++ {
			batches.measure(func() error {
				return applyWithin(10*time.Second, node(c, 0), fmt.Sprint(w, "/", i), keysPerBatch, kvstore.Quorum)
			})
		}
	})
	return &batches
}

// A few megabytes already take this volume over a second, because it also stores flushes and compactions.
func TestFewPutsTimeOutBesideALastingLoadOnASlowVolume(t *testing.T) {
	setup{speed: equalVolumes(5e6), memory: 128 << 20}.run(t, 1, func(c *kvtest.Cluster) {
		put := withinASecond(func(ctx context.Context, i int) error {
			return plainPut.write(ctx, node(c, 0), fmt.Sprint("session/", i), []byte("x"))
		})
		var batches *tally
		puts := beside(50*time.Millisecond, put, func() { batches = loadFor(c, 40*time.Second, 16, 24) })
		require.NoError(c.T, batches.firstFailure())
		require.GreaterOrEqual(c.T, puts.percentServed(), 90)
	})
}

func TestReadsRecoverBesideALoadThatFillsTheLinks(t *testing.T) {
	link := func(from, to int) kvtest.Link {
		return kvtest.Link{Name: fmt.Sprint(from, "-", to), BytesPerSecond: 2e6}
	}
	setup{speed: equalVolumes(1e9), memory: 256 << 20, link: link}.run(t, 1, func(c *kvtest.Cluster) {
		require.NoError(c.T, plainPut.write(ctx, node(c, 1), "session", []byte("x")))
		get := withinASecond(func(ctx context.Context, _ int) error {
			_, err := node(c, 0).Get(ctx, "session")
			return err
		})
		var batches *tally
		gets := beside(50*time.Millisecond, get, func() { batches = loadFor(c, 20*time.Second, 32, 24) })
		require.NoError(c.T, batches.firstFailure())
		require.GreaterOrEqual(c.T, gets.percentServed(), 75)
	})
}
