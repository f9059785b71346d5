package lsm

import (
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/vfs"
)

// TestScanOfTokenAsksFilters: it reads the run that has the token, not all ten.
func TestScanOfTokenAsksFilters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const runs, keys = 10, 500
		var reads atomic.Int64
		o := small(vfs.Faulty(vfs.NewMem(1), func(op vfs.Op) error {
			if op.Kind == vfs.OpRead && strings.HasSuffix(op.Name, ".table") {
				reads.Add(1)
			}
			return nil
		}))
		o.Slices, o.CacheBytes, o.pick = 1, -1, neverPick
		tree := open(t, o)
		defer func() { require.NoError(t, tree.Close()) }()
		for i := range keys {
			require.NoError(t, tree.Put(key(i), nil))
			if (i+1)%(keys/runs) == 0 {
				require.NoError(t, tree.Flush())
			}
		}
		reads.Store(0)
		for i := range keys {
			var found []string
			for r, err := range tree.Scan(Token(key(i)), Token(key(i))) {
				require.NoError(t, err)
				found = append(found, string(r.Key))
			}
			require.Equal(t, []string{string(key(i))}, found)
		}
		require.Less(t, reads.Load(), int64(2*keys))
	})
}
