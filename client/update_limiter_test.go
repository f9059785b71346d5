package client_test

import (
	"context"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

func TestUpdatesOfAHotKeyDoNotDelayAnother(t *testing.T) {
	kvtest.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Settle()
		t := c.T.(*testing.T)
		kv := c.Client(nil)
		ctx, cancel := context.WithCancel(context.Background())
		update := func(key string) error {
			_, err := kv.Update(ctx, key, func(kvstore.Item) ([]byte, error) { return []byte("v"), nil })
			return err
		}
		var hot sync.WaitGroup
		defer hot.Wait()
		defer cancel()
		require.NoError(t, update("cold"))
		for range 1000 {
			hot.Go(func() { _ = update("hot") }) // Most of these are cancelled.
		}
		time.Sleep(time.Millisecond)
		began := time.Now()
		require.NoError(t, update("cold"))
		require.Less(t, time.Since(began), 200*time.Millisecond)
	})
}

func TestSlowUpdatesOfOneKeyDelayNoOtherKey(t *testing.T) {
	kvtest.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Settle()
		kv := c.Client(nil)
		ctx, cancel := context.WithCancel(context.Background())
		update := func(key string, takes time.Duration) error {
			_, err := kv.Update(ctx, key, func(kvstore.Item) ([]byte, error) {
				time.Sleep(takes)
				return []byte("v"), nil
			})
			return err
		}
		var hot sync.WaitGroup
		defer hot.Wait()
		defer cancel()
		for range 300 {
			hot.Go(func() { _ = update("hot", 200*time.Millisecond) }) // Most of these are cancelled.
		}
		for i := range 150 {
			began := time.Now()
			require.NoError(c.T, update(strconv.Itoa(i), 0))
			require.Less(c.T, time.Since(began), 200*time.Millisecond, "key %d", i)
		}
	})
}
