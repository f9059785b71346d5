package move_test

import (
	"context"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
)

// TestSimRemoveReadOnly: a member whose disk has failed runs on, but can store no epoch and so
// hands nothing over. Remove does without it.
func TestSimRemoveReadOnly(t *testing.T) {
	for _, maxRequest := range []time.Duration{0, time.Second} { // its refusals come too late, or in time
		var failed atomic.Bool
		withData(t, &kvtest.Options{Nodes: 4, Configure: func(i int, o *kvstore.Options) {
			o.MaxRequest, o.FS = maxRequest, vfs.Faulty(o.FS, func(op vfs.Op) error {
				if i == 3 && failed.Load() && op.Kind.Changes() {
					return syscall.EIO
				}
				return nil
			})
		}}, func(c *kvtest.Cluster) {
			mustChange(c, 0, kvstore.Change{Weights: map[string]float64{"n0": 2}})
			failed.Store(true)
			defer c.Retire(3)
			soon, cancel := context.WithTimeout(ctx, 3*time.Minute)
			defer cancel()
			require.NoError(c.T, c.Node(0).DB().Remove(soon, "n3"))
		})
	}
}
