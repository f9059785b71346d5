//go:build system || invariants

package integration_test

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

func TestSimSlowReadAcrossARecovery(t *testing.T) { require.NoError(t, slowReadAcrossARecovery(t)) }

// slowReadAcrossARecovery: of five owners, A and B have a write that is in doubt, and answer a read with it.
// A loses it, recovers without it, and joins D and E in re-proposing the key without it. Only then does the read
// reach C, to which repair has brought the write. Three have shown it, but it never takes effect.
func slowReadAcrossARecovery(t *testing.T) (err error) {
	const a, b, c, d, e, reader, late = 0, 1, 2, 3, 4, 5, 8 * time.Second
	var delay atomic.Int64 // from the reader to C
	configure := func(i int, o *kvstore.Options) { o.N, o.Partitions, o.Proxy = 5, 16, i == reader }
	o := &kvtest.Options{Nodes: 6, Configure: configure, Distance: func(from, to int) time.Duration {
		if from == reader && to == c {
			return time.Duration(delay.Load())
		}
		return 0
	}}
	sim.RunWhenReady(t, o, func(t *testing.T, cl *kvtest.Cluster) {
		awaitWhole(cl)
		sever := func(i int, others ...int) {
			for _, j := range others {
				cl.Cut(i, j)
				cl.Cut(j, i)
			}
		}
		doubtful := proposed(promise(t, cl, "key", a, b, c), "doubtful")
		copyTo(t, cl, a, "key", doubtful)
		copyTo(t, cl, b, "key", doubtful)
		sever(reader, d, e)
		delay.Store(int64(late))
		began, read := cl.Now(), make(chan kvstore.Item, 1)
		go func() {
			it, _ := db(cl, reader).Get(ctx, "key", kvstore.Strong) // it may fail, since too few owners are left to it
			read <- it
		}()
		time.Sleep(late / 8) // it has asked all owners

		cl.Stop(b)
		require.NoError(t, probe.EraseKeyAndMarkLost(db(cl, a), "key"))
		_, lost := probe.MarkPartitionLost(db(cl, a), "key")
		require.NoError(t, lost)
		for time.Sleep(late / 8); db(cl, a).Metrics().Incomplete > 0; time.Sleep(10 * time.Millisecond) {
			require.Less(t, cl.Now()-began, late, "the recovery")
		}
		sever(c, a, d, e)
		absent(t, db(cl, a), "key", kvstore.Strong)
		copyTo(t, cl, c, "key", doubtful)
		require.Less(t, cl.Now()-began, late)
		require.Empty(t, read, "the read has not waited for C")

		if it := <-read; it.Found() {
			err = fmt.Errorf("a read has returned %q, which has lost", it.Value)
		}
		delay.Store(0)
		cl.Heal()
		cl.Restart(b)
		cl.Settle()
		absent(t, db(cl, c), "key", kvstore.All)
	})
	return err
}
