package owner_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/ring"
)

// TestSimLateForward: a forwarded write is not stamped once its sender has given up for longer
// than the clocks may differ, whether it arrives after that or has waited for its key until then.
func TestSimLateForward(t *testing.T) {
	const timeout = 2 * time.Second
	for _, frozen := range []time.Duration{timeout + 300*time.Millisecond, 2 * timeout} {
		t.Run(fmt.Sprint(frozen), func(t *testing.T) {
			sim.Run(t, 1, &kvtest.Options{Nodes: 2, Configure: func(_ int, o *kvstore.Options) { o.N = 1 }}, func(c *kvtest.Cluster) {
				sim.AwaitMembers(c, 2)
				c.Settle()
				r := c.Node(0).DB().Ring()
				at := int(r.Owners(r.Partition(ring.Token("k")))[0])
				owner, sender := c.Node(at).DB(), c.Node(1-at).DB()
				seen, err := sender.Put(ctx, "k", []byte("first"), kvstore.Replaces(kvstore.Version{}))
				require.NoError(c.T, err)

				var wg sync.WaitGroup
				c.SlowDisk(at, timeout+1500*time.Millisecond)
				wg.Go(func() { // it holds the key while its sync lasts
					_, err := owner.Put(ctx, "k", []byte("slow"), kvstore.Replaces(seen))
					assert.NoError(c.T, err)
				})
				time.Sleep(time.Millisecond)
				c.SlowDisk(at, 0)
				c.Freeze(at, frozen)
				soon, cancel := context.WithTimeout(ctx, timeout)
				defer cancel()
				_, err = sender.Put(soon, "k", []byte("late"), kvstore.Replaces(seen))
				require.Equal(c.T, kvstore.Unknown, kvstore.OutcomeOf(err), "%v", err)
				wg.Wait()
				time.Sleep(2 * timeout)
				it, err := owner.Get(ctx, "k")
				require.NoError(c.T, err)
				require.Equal(c.T, "slow", string(it.Value))
			})
		})
	}
}

// pausing is a context that holds its caller up once, just after the call's deadline was read.
type pausing struct {
	context.Context
	pause func()
}

func (p pausing) Deadline() (time.Time, bool) {
	p.pause()
	return p.Context.Deadline()
}

func (pausing) Err() error { return nil } // as if it had been asked before the pause

// TestSimLateStamp: a write whose coordinator stands still until after the deadline is not stamped.
func TestSimLateStamp(t *testing.T) {
	for name, write := range map[string]func(context.Context, *kvstore.DB) error{
		"delete": func(ctx context.Context, db *kvstore.DB) error { return db.Delete(ctx, "k") },
		"batch": func(ctx context.Context, db *kvstore.DB) error {
			var b kvstore.Batch
			b.Put("k", []byte("late"))
			return db.Apply(ctx, &b)
		},
	} {
		t.Run(name, func(t *testing.T) {
			sim.Run(t, 1, &kvtest.Options{}, func(c *kvtest.Cluster) {
				sim.AwaitMembers(c, 3)
				c.Settle()
				soon, cancel := context.WithTimeout(ctx, time.Second)
				defer cancel()
				err := write(pausing{soon, sync.OnceFunc(func() {
					time.Sleep(2 * time.Second)
					_, err := c.Node(0).DB().Put(ctx, "k", []byte("new"), kvstore.All) // which also raises the ceiling
					require.NoError(c.T, err)
				})}, c.Node(0).DB())
				time.Sleep(time.Second)
				it, readErr := c.Node(0).DB().Get(ctx, "k", kvstore.All)
				require.NoError(c.T, readErr)
				require.Equal(c.T, "new", string(it.Value))
				require.ErrorIs(c.T, err, kvstore.ErrTimeout)
				require.Equal(c.T, kvstore.NotApplied, kvstore.OutcomeOf(err))
			})
		})
	}
}
