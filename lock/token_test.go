package lock_test

import (
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lock"
)

// Turns that follow each other at one node within a millisecond may share all that a proposer keeps.
func TestTokensGrowInQuickTurnsAtOneNode(t *testing.T) {
	for _, nodes := range []int{1, 3} {
		quick := &kvtest.Options{Nodes: nodes, MinDelay: time.Microsecond, MaxDelay: 5 * time.Microsecond, MinSync: time.Microsecond, MaxSync: 5 * time.Microsecond}
		sim.RunWhenReady(t, quick, func(t *testing.T, c *kvtest.Cluster) {
			var last atomic.Uint64
			var contenders sync.WaitGroup
			for range 4 {
				contenders.Go(func() {
					for range 50 {
						l, err := lock.Try(ctx, c.Node(0).DB(), name, ttl)
						if err == nil {
							assert.Greater(t, l.Token(), last.Swap(l.Token()))
							err = l.Release(ctx)
						}
						assert.True(t, err == nil || errors.Is(err, lock.ErrHeld), "%v", err)
					}
				})
			}
			contenders.Wait()
			for range 50 {
				token := once(t, c.Node(0).DB())
				require.Greater(t, token, last.Swap(token))
			}
		})
	}
}

// purge waits until no node has a record of the lock.
func purge(t *testing.T, c *kvtest.Cluster) {
	for _, n := range c.Running() {
		for began := c.Now(); holdsRecord(n.DB()); time.Sleep(20 * time.Second) {
			require.Less(t, c.Now()-began, 30*time.Minute, "the purge")
			require.NoError(t, probe.Compact(n.DB()))
		}
	}
}

func holdsRecord(db *kvstore.DB) bool {
	it, _ := db.Get(ctx, name, kvstore.One)
	return !it.Version.Equal(kvstore.Version{})
}

func TestTokensGrowAcrossPurgeRestartAndRecovery(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		var last uint64
		grows := func(i int, after string) {
			token := once(t, c.Node(i))
			require.Greater(t, token, last, after)
			last = token
		}
		c.Skew(0, 400*time.Millisecond)
		c.Skew(1, -400*time.Millisecond)
		grows(0, "nothing")
		grows(1, "a holder with a faster clock")
		purge(t, c)
		grows(1, "a purge")
		for i := range 3 {
			c.Crash(i)
		}
		for i := range 3 {
			c.Restart(i)
		}
		c.Settle()
		grows(0, "a power cut")
		c.Retire(0)
		c.Retire(2)
		_, err := c.Node(1).DB().ForceRecoverWithDataLoss(within(t, 10*time.Minute), "n0", "n2")
		require.NoError(t, err)
		grows(1, "a recovery")
	})
}

// The restored node's clock is behind all tokens, so that only the backup can tell of them.
func TestTokensGrowAcrossRestore(t *testing.T) {
	for _, purged := range []bool{false, true} {
		sim.RunWhenReady(t, &kvtest.Options{Nodes: 1}, func(t *testing.T, c *kvtest.Cluster) {
			began := c.Now()
			token := once(t, c.Node(0))
			if purged {
				purge(t, c)
			}
			require.NoError(t, c.Node(0).DB().Checkpoint(ctx, "/backup"))
			disk, back := c.Node(0).Disk(), c.Now()-began+10*time.Second
			behind := func() time.Time { return time.Now().Add(-back) }
			require.NoError(t, kvstore.Restore("/restored", []string{"/backup"}, &kvstore.RestoreOptions{FS: disk}))
			db, err := kvstore.Open("/restored", &kvstore.Options{FS: disk, Clock: behind})
			require.NoError(t, err)
			defer db.Close()
			require.Greater(t, once(t, db), token, "purged: %v", purged)
		})
	}
}
