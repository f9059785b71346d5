package kvtest_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/kvtest"
)

var ctx = context.Background()

func TestCluster(t *testing.T) {
	effort.SkipInQuickRun(t)
	kvtest.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Ready()
		t.Log("ready at", c.Now())
		for i := range 20 {
			_, err := c.Node(i%3).Put(ctx, fmt.Sprint("k", i), fmt.Append(nil, "v", i))
			require.NoError(t, err)
		}
		c.Crash(1)
		for i := range 20 {
			_, err := c.Node(0).Put(ctx, fmt.Sprint("k", i), fmt.Append(nil, "w", i))
			require.NoError(t, err)
		}
		c.Restart(1)
		c.Ready()
		for i := range 20 {
			it, err := c.Node(1).Get(ctx, fmt.Sprint("k", i), kvstore.All)
			require.NoError(t, err)
			require.Equal(t, fmt.Sprint("w", i), string(it.Value))
		}
		t.Log("done at", c.Now(), c.Trace())
		idle := time.Hour
		if effort.IsRaceRun() {
			idle = 3 * time.Minute
		}
		time.Sleep(idle)
		t.Log("idle until", c.Now(), c.Trace())
	})
}

func TestOnlyNodeStartsAnewWithoutItsDisk(t *testing.T) {
	kvtest.Run(t, 1, &kvtest.Options{Nodes: 1}, func(c *kvtest.Cluster) {
		c.Ready()
		_, err := c.Node(0).Put(ctx, "k", []byte("v"), kvstore.TTL(time.Hour))
		require.NoError(c.T, err)
		c.Crash(0)
		c.LoseDisk(0)
		c.Restart(0)
		require.NotEmpty(c.T, c.Violations())
	})
}
