package autoscale

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/check"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/kvtest"
)

// Of the standbys one is dead and one is a proxy. The others become owners under load, and stand by again after it.
func TestSimStandbys(t *testing.T) {
	scaleOntoStandbys(t, func(i int, o *kvstore.Options) { o.Proxy = i == 4 })
}

func TestSimStandbyWithoutAVolumeIsSkipped(t *testing.T) {
	scaleOntoStandbys(t, func(i int, o *kvstore.Options) { o.Persistent = i != 4 })
}

// scaleOntoStandbys runs seven members. configure must make the fifth unable to take data.
func scaleOntoStandbys(t *testing.T, configure func(int, *kvstore.Options)) {
	effort.SkipInQuickRun(t)
	effort.SkipInRaceRun(t)
	policy := Policy{Max: 5, Calls: Band{1, 3}, Interval: time.Second, GrowAfter: 3 * time.Second, ShrinkAfter: 5 * time.Second, CoolDown: 3 * time.Second}
	kvtest.Run(t, 1, &kvtest.Options{Nodes: 7, Configure: func(i int, o *kvstore.Options) {
		o.Owners, o.Partitions, o.Expect, o.Seeds = 3, 16, 3, []string{"n0:1", "n1:1", "n2:1"}
		configure(i, o)
	}}, func(c *kvtest.Cluster) {
		c.Settle()
		c.Crash(3)
		var scalers sync.WaitGroup
		defer scalers.Wait()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		db := c.Node(0).DB()
		require.ErrorIs(c.T, Run(ctx, db, policy, provisioner{}), kvstore.ErrInvalid)
		for _, n := range c.Running() {
			scalers.Go(func() { assert.NoError(c.T, Run(ctx, n.DB(), policy, nil)) })
		}
		ownersAre := func(want ...string) bool {
			var ids []string
			for _, n := range (&scaler{db: db}).currentOwners() {
				ids = append(ids, n.ID)
			}
			require.Less(c.T, c.Now(), 2*time.Minute, "the owners are %v", ids)
			return slices.Equal(ids, want)
		}
		for i := 0; !ownersAre("n0", "n1", "n2", "n5", "n6"); i++ {
			key := fmt.Sprint("key", i)
			_, err := c.Node(0).Put(ctx, key, check.NewTestValue(key, i, 50))
			require.NoError(c.T, err)
			time.Sleep(50 * time.Millisecond)
		}
		for !ownersAre("n0", "n1", "n2") {
			time.Sleep(time.Second)
		}
		cancel()
		c.Restart(3)
		c.Check()
	})
}
