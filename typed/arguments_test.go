package typed_test

import (
	"testing"
	"unsafe"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/typed"
)

func TestResultsKeepNoArguments(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		values := typed.New[int](c.Node(0).DB(), nil)
		_, err := values.Put(t.Context(), "key", 1)
		require.NoError(t, err)

		buffer := []byte("key")
		key := unsafe.String(&buffer[0], len(buffer))
		items := values.Scan(t.Context(), kvstore.Prefix(key))
		events := values.Watch(t.Context(), kvstore.Key(key))
		byKey, err := values.GetMany(t.Context(), []string{key})
		require.NoError(t, err)
		clear(buffer)

		require.Equal(t, map[string]int{"key": 1}, byKey)
		var scanned []string
		for it, err := range items {
			require.NoError(t, err)
			scanned = append(scanned, it.Key)
		}
		require.Equal(t, []string{"key"}, scanned)
		for e, err := range events {
			require.NoError(t, err)
			require.Equal(t, "key", e.Key)
			break
		}
	})
}
