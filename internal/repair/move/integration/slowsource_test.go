//go:build system || invariants

package integration_test

import (
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/lsm/vfs"
)

// TestRebuildAvoidsSlowSource slows each source in turn, so that the slow one is once the first in the default order.
func TestRebuildAvoidsSlowSource(t *testing.T) {
	effort.SkipInQuickRun(t)
	synctest.Test(t, func(t *testing.T) {
		r := newPageRig(t, 2_000_000_000)
		r.keys = rigKeys / 4
		var isSlow [3]atomic.Bool
		open := func(i int) *kvstore.DB {
			return r.open(i, kvstore.Options{MemoryBytes: 256 * mib, FS: vfs.Faulty(vfs.OS, func(op vfs.Op) error {
				if op.Kind == vfs.OpRead && isSlow[i].Load() {
					time.Sleep(30 * time.Millisecond)
				}
				return nil
			})})
		}
		var nodes []*kvstore.DB
		for i := range 3 {
			nodes = append(nodes, open(i))
			r.awaitSettled(nodes[i], i+1)
		}
		r.fill(nodes...)
		for slow := range 2 {
			require.NoError(t, nodes[2].Close())
			time.Sleep(20 * time.Second)
			isSlow[slow].Store(true)
			nodes[2] = open(2)
			r.awaitSettled(nodes[2], 3)
			isSlow[slow].Store(false)

			r.mu.Lock()
			sent := r.mu.sentBytes
			r.mu.sentBytes = map[string]int{}
			r.mu.Unlock()
			t.Logf("with n%d slow, the bytes sent are %v", slow, sent)
			all := r.keys * rigValueBytes
			require.Less(t, sent[fmt.Sprint("n", slow)], all/3, "n%d is slow", slow)
			require.Greater(t, sent[fmt.Sprint("n", 1-slow)], all*2/3, "n%d is slow", slow)
		}
	})
}

func TestJoinOutlastsHungRead(t *testing.T) {
	effort.SkipInQuickRun(t)
	synctest.Test(t, func(t *testing.T) {
		r := newPageRig(t, 2_000_000_000)
		r.keys = rigKeys / 4
		var isArmed atomic.Bool
		release := make(chan struct{})
		defer close(release)
		source := r.open(0, kvstore.Options{MemoryBytes: 1024 * mib, FS: vfs.Faulty(vfs.OS, func(op vfs.Op) error {
			// The export of a large page reads pieces of this size.
			if op.Kind == vfs.OpRead && op.Len == 256<<10 && isArmed.Swap(false) {
				<-release
			}
			return nil
		})})
		r.awaitSettled(source, 1)
		r.fill(source)
		isArmed.Store(true)
		r.awaitSettled(r.open(1, kvstore.Options{MemoryBytes: 1024 * mib}), 2)
		require.False(t, isArmed.Load(), "no read hung")
	})
}
