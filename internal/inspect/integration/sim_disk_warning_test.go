//go:build system || invariants

package integration_test

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

func TestLightOverwritesRaiseNoDiskWarning(t *testing.T) {
	const keys, valueBytes, volumeBytes = 1150, 20_000, 63_000_000
	configure := func(_ int, o *kvstore.Options) { o.MemoryBytes = 32 << 20 }
	kvtest.Run(t, 1, &kvtest.Options{Nodes: 1, Configure: configure}, func(c *kvtest.Cluster) {
		c.Settle()
		db := c.Node(0).DB()
		random := rand.NewChaCha8([32]byte{})
		put := func(i uint64, pause time.Duration) {
			value := make([]byte, valueBytes)
			random.Read(value)
			_, err := db.Put(ctx, fmt.Sprint(i), value)
			require.NoError(c.T, err)
			time.Sleep(pause)
		}
		for i := range uint64(keys) {
			put(i, 2*time.Millisecond)
		}
		time.Sleep(time.Minute)
		c.Node(0).Disk().SetCapacity(volumeBytes)
		time.Sleep(time.Minute)
		for range keys {
			put(random.Uint64()%keys, 200*time.Millisecond)
			disk := db.Metrics().Limits[0]
			require.Equal(c.T, "disk", disk.Resource)
			require.False(c.T, disk.Near, "%+v", disk)
		}
	})
}
