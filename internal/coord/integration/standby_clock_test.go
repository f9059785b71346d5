//go:build system || invariants

package integration_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lock"
)

// runWithStandby runs a scenario on the given number of owners. The node after them is a standby that has not started.
func runWithStandby(t *testing.T, seed uint64, owners int, scenario func(t *testing.T, c *kvtest.Cluster)) {
	o := &kvtest.Options{Nodes: owners, Spares: 1, Configure: func(i int, o *kvstore.Options) {
		o.Owners = 3
		o.Persistent = i < owners
	}}
	sim.Run(t, seed, o, func(c *kvtest.Cluster) {
		c.Settle()
		time.Sleep(15 * time.Second)
		scenario(c.T.(*testing.T), c)
		require.Equal(c.T, owners, probe.Cluster(db(c, 0)).View().Voters())
	})
}

// The standby shares a host with owner 0. The seeds vary which owner answers it first.
func TestSimStandbyOnAWrongHostEndsNoValue(t *testing.T) {
	const standby = 3
	for _, isOwnerDown := range []bool{false, true} {
		for seed := range uint64(3) {
			runWithStandby(t, seed+1, 3, func(t *testing.T, c *kvtest.Cluster) {
				put(t, db(c, 1), "unread", "value", anHour, kvstore.All)
				put(t, db(c, 1), "read", "value", anHour, kvstore.All)
				c.Restart(standby)
				c.Settle()
				c.Stop(standby)
				if isOwnerDown {
					c.Crash(2)
				}
				c.Skew(0, 2*time.Hour)
				c.Skew(standby, 2*time.Hour)
				time.Sleep(10 * time.Second)
				c.Restart(standby)
				for range 30 {
					_, err := db(c, standby).Get(ctx, "read")
					require.NotErrorIs(t, err, kvstore.ErrNotFound)
					time.Sleep(100 * time.Millisecond)
				}
				if !isOwnerDown {
					get(t, db(c, standby), "read", "value")
				}
				stepAllClocks(c, 0)
				time.Sleep(30 * time.Second)
				get(t, db(c, 1), "unread", "value")
				get(t, db(c, 1), "read", "value")
			})
		}
	}
}

func TestSimStandbyWithAWrongClockTakesNoHeldLock(t *testing.T) {
	const standby = 1
	runWithStandby(t, 1, 1, func(t *testing.T, c *kvtest.Cluster) {
		held, err := lock.Try(ctx, db(c, 0), "lock", time.Hour)
		require.NoError(t, err)
		put(t, db(c, 0), "key", "value", anHour)
		c.Skew(standby, 2*time.Hour)
		c.Restart(standby)
		for range 30 {
			_, err := db(c, standby).Get(ctx, "key")
			require.NotErrorIs(t, err, kvstore.ErrNotFound)
			for node := range c.Nodes() {
				_, err = lock.Try(ctx, db(c, node), "lock", time.Hour)
				require.Error(t, err)
			}
			time.Sleep(100 * time.Millisecond)
		}
		get(t, db(c, standby), "key", "value")
		require.NoError(t, held.Release(ctx))
	})
}

func TestSimStandbyKeepsTheAgreedTimeWhileOwnersAreTied(t *testing.T) {
	const standby = 2
	for _, hasStepped := range []bool{false, true} {
		t.Run(fmt.Sprint("stepped ", hasStepped), func(t *testing.T) {
			runWithStandby(t, 1, 2, func(t *testing.T, c *kvtest.Cluster) {
				c.Restart(standby)
				c.Settle()
				put(t, db(c, 1), "key", "value", anHour)
				c.Skew(0, 2*time.Hour)
				if hasStepped {
					c.Skew(standby, 2*time.Hour)
				}
				time.Sleep(10 * time.Second)
				_, err := db(c, standby).Get(ctx, "key")
				if hasStepped {
					require.ErrorIs(t, err, kvstore.ErrClockSkew)
				} else {
					require.NoError(t, err)
				}
			})
		})
	}
}

// The standby needs the reports of both live owners to confirm the step.
func TestSimStandbyFollowsAStepOfAllClocks(t *testing.T) {
	const standby = 3
	runWithStandby(t, 1, 3, func(t *testing.T, c *kvtest.Cluster) {
		c.Restart(standby)
		c.Settle()
		put(t, db(c, 1), "key", "value", anHour)
		c.Crash(2)
		time.Sleep(30 * time.Second)
		stepAllClocks(c, 2*time.Hour)
		absent(t, db(c, standby), "key")
	})
}
