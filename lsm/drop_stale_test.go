package lsm

import (
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/vfs"
)

// A second drop hits a table while a trim rewrites it. The trim's result still contains the records of that drop,
// so it must not replace the table.
func TestStaleTrimIsDiscarded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var holdNextCreate atomic.Bool
		resume := make(chan struct{})
		o := small(vfs.Faulty(vfs.NewMem(1), func(op vfs.Op) error {
			if op.Kind == vfs.OpCreate && holdNextCreate.CompareAndSwap(true, false) {
				<-resume
			}
			return nil
		}))
		o.maxTableBytes = 1 << 20
		tree := open(t, o)
		defer tree.Close()
		c := content{}
		for i := range 100 {
			c[string(key(i))] = string(incompressible(i, 100))
		}
		require.NoError(t, tree.Ingest(slices.Values(c.ordered(1))))

		const eighth = 1 << 61 // of all tokens, so both drops hit only the first table
		require.NoError(t, tree.DropRange(0, eighth))
		synctest.Wait()
		holdNextCreate.Store(true)
		time.Sleep(time.Minute)
		require.False(t, holdNextCreate.Load(), "the idle tree has not begun a trim")
		err := tree.DropRange(eighth, 2*eighth)
		close(resume)
		require.NoError(t, err)
		time.Sleep(time.Minute)

		c = c.without(0, 2*eighth)
		c.exactly(t, "trimmed", tree)
		require.Empty(t, tree.manifest.State().Dropped, "the trim is repeated")
		require.NoError(t, tree.Close())
		reopened := open(t, o)
		defer reopened.Close()
		c.exactly(t, "reopened", reopened)
	})
}
