//go:build system || invariants

package integration_test

import (
	"bytes"
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/launch"
)

// TestChangeOverTCP: a node joins, one leaves and one is removed, with real threads, sockets and
// files, and with values from empty to larger than a page. The race detector sees this one.
func TestChangeOverTCP(t *testing.T) {
	effort.SkipInQuickRun(t)
	t.Parallel() // it waits
	ctx, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()
	dbs := launch.OpenThreeNodes(t, func(o *kvstore.Options) { o.Partitions, o.MemoryBytes = 32, 16<<20 })
	value := func(i int) []byte { return bytes.Repeat([]byte{byte(i)}, 1<<20>>min(i, 12+i%10)) }
	var acked []int
	var writing sync.WaitGroup
	var over atomic.Bool
	loaded := make(chan struct{})
	writing.Go(func() {
		for i := 0; !over.Load(); i++ {
			if _, err := dbs[0].Put(ctx, fmt.Sprint(i), value(i)); err == nil {
				acked = append(acked, i)
			} else if !kvstore.Retryable(err) {
				t.Error(err)
			}
			if i == 50 {
				close(loaded)
			}
		}
	})
	stop := func() { over.Store(true); writing.Wait() }
	defer stop()
	<-loaded
	s, err := dbs[0].Status(ctx)
	require.NoError(t, err)
	late := launch.Open(t, t.TempDir(), &kvstore.Options{NodeID: "late", Listen: "127.0.0.1:0", Seeds: []string{s.Members[0].Addr},
		GossipInterval: 50 * time.Millisecond, MaxRequest: time.Minute, MemoryBytes: 1 << 20})
	require.NoError(t, late.Ready(ctx))
	_, err = carryOut(ctx, late, kvstore.Change{})
	require.NoError(t, err)
	require.NoError(t, dbs[1].Leave(ctx))
	require.NoError(t, dbs[2].Close())
	require.NoError(t, late.Remove(ctx, "n2"))
	stop()
	require.NoError(t, dbs[0].Leave(ctx))
	for _, i := range acked {
		it, err := late.Get(ctx, fmt.Sprint(i))
		require.NoError(t, err)
		require.True(t, bytes.Equal(value(i), it.Value), i)
	}
}
