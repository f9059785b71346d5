package nodetest

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/check"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimHotKeyFromAfar: a write from a far node succeeds although near ones overwrite its key many
// times during each of its round trips.
func TestSimHotKeyFromAfar(t *testing.T) {
	const key, far = "last seen", 0
	apart := &kvtest.Options{Distance: func(from, to int) time.Duration {
		if from == far || to == far {
			return 20 * time.Millisecond
		}
		return 0
	}}
	for name, write := range map[string]func(n *kvtest.Node, value []byte) error{
		"put": func(n *kvtest.Node, value []byte) error {
			_, err := n.Put(ctx, key, value)
			return err
		},
		"put at All": func(n *kvtest.Node, value []byte) error {
			_, err := n.Put(ctx, key, value, kvstore.All)
			return err
		},
		"delete": func(n *kvtest.Node, _ []byte) error { return n.Delete(ctx, key) },
		"batch": func(n *kvtest.Node, value []byte) error {
			var b kvstore.Batch
			b.Put(key, value)
			b.Delete("another")
			return n.Apply(ctx, &b)
		},
		"causal put": func(n *kvtest.Node, value []byte) error {
			_, err := n.Put(ctx, key, value, kvstore.Replaces(kvstore.Version{}))
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			sim.Run(t, 1, apart, func(c *kvtest.Cluster) {
				sim.AwaitMembers(c, 3)
				c.Settle()
				var near sync.WaitGroup
				var done atomic.Bool
				for node := 1; node <= 2; node++ {
					near.Go(func() {
						for i := node << 20; !done.Load(); i++ {
							_, err := c.Node(node).Put(ctx, key, check.Value(key, i, 40))
							assert.NoError(c.T, err)
							time.Sleep(10 * time.Millisecond)
						}
					})
				}
				for i := range 5 {
					assert.NoError(c.T, write(c.Node(far), check.Value(key, i, 40)), fmt.Sprint("write ", i))
				}
				done.Store(true)
				near.Wait()
				c.Check()
			})
		})
	}
}
