//go:build system || invariants

package overload

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

var ctx = context.Background()

// runCluster runs scenario on nodes with WAL buffers of 1 MiB. They keep no hints, so that missed writes need anti-entropy,
// which takes seconds.
func runCluster(t *testing.T, nodes int, scenario func(c *kvtest.Cluster)) {
	configure := func(_ int, o *kvstore.Options) {
		o.MemoryBytes = 16 << 20
		o.HintBytes = 1
	}
	kvtest.Run(t, 1, &kvtest.Options{Nodes: nodes, Stall: time.Hour, Configure: configure}, func(c *kvtest.Cluster) {
		c.Settle()
		time.Sleep(5 * time.Second)
		scenario(c)
	})
}

func node(c *kvtest.Cluster, i int) *kvstore.DB { return c.Node(i).DB() }

// largeValue returns bytes that do not compress.
func largeValue(seed int) []byte {
	b := make([]byte, 16_000)
	rand.NewChaCha8([32]byte{byte(seed), byte(seed >> 8)}).Read(b)
	return b
}

func together(n int, caller func(i int)) {
	var all sync.WaitGroup
	for i := range n {
		all.Go(func() { caller(i) })
	}
	all.Wait()
}

// checkHalfReady returns an error if most nodes are unready because they have missed writes.
func checkHalfReady(c *kvtest.Cluster) error {
	failures := make([]error, len(c.Nodes()))
	together(len(failures), func(i int) { failures[i] = node(c, i).Health(ctx) })
	failures = slices.DeleteFunc(failures, func(err error) bool { return !isAboutMissedWrites(err) })
	if 2*len(failures) > len(c.Nodes()) {
		return errors.Join(failures...)
	}
	return nil
}
