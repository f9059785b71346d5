package nodetest

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/vclock"
)

// TestSimBackAfterMerge: while an owner is away the others merge their bottoms, and hold writes that
// no round has passed. What they read for its return does not grow with what they store.
func TestSimBackAfterMerge(t *testing.T) {
	effort.Long(t)
	const written = 200
	cost := func(keys int) (bytes int64) {
		var read atomic.Int64
		o := &kvtest.Options{Nodes: 3, Configure: func(i int, o *kvstore.Options) {
			o.FS = vfs.Faulty(o.FS, func(op vfs.Op) error {
				if i < 2 && op.Kind == vfs.OpRead && strings.HasSuffix(op.Name, ".table") {
					read.Add(op.Len)
				}
				return nil
			})
		}}
		sim.Run(t, 1, o, func(c *kvtest.Cluster) {
			first, noise := c.Node(0).DB(), rand.NewChaCha8([32]byte{})
			each := func(do func(*kvstore.DB) error) {
				for _, n := range c.Nodes() {
					require.NoError(c.T, do(n.DB()))
				}
			}
			overwrite := func(n int) (passed func() bool) {
				for i := 0; i < n; {
					var b kvstore.Batch
					for ; i < n && b.Len() < 500; i++ {
						value := make([]byte, 200)
						_, _ = noise.Read(value)
						b.Put(fmt.Sprint("key", i), value)
					}
					require.NoError(c.T, first.Apply(ctx, &b, kvstore.All))
				}
				now := time.Now()
				return func() bool { return probe.Store(first).Horizons.Floor(0).Stamp > vclock.NewStamp(now) }
			}
			sim.AwaitMembers(c, 3)
			overwrite(keys)
			each(probe.Compact)
			sim.Until(c, 5*time.Minute, "a round", overwrite(keys/7))
			each(probe.Flush)
			passed := overwrite(written)
			each(probe.Flush)
			c.Stop(2)
			merged := first.Metrics().Engine.CompactedBytes
			time.Sleep(5 * time.Minute)
			require.Greater(c.T, first.Metrics().Engine.CompactedBytes-merged, uint64(keys*200/2))

			read.Store(0)
			c.Restart(2)
			sim.Until(c, 5*time.Minute, "a round after the outage", passed)
			bytes = read.Load()
		})
		return bytes
	}
	small, large := cost(2000), cost(20_000)
	t.Logf("%d and %d bytes", small, large)
	require.Less(t, large, small*3/2)
}
