package kvtest

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
)

func TestFieldHasOneValue(t *testing.T) {
	Run(t, 1, nil, func(c *Cluster) {
		c.Ready()
		t := c.T
		ctx := t.Context()
		for _, m := range []kvstore.Map{c.Node(0).Map("a"), c.Client(nil).Map("b")} {
			for _, value := range []string{"42", "", "007", "0"} {
				require.NoError(t, m.Counter("f").Add(ctx, 5))
				require.NoError(t, m.Register("f").Put(ctx, []byte("old")))
				require.NoError(t, m.Put(ctx, "f", []byte(value)))
				got, err := m.Get(ctx, "f")
				require.NoError(t, err)
				require.Equal(t, []byte(value), got)
				state, err := m.State(ctx)
				require.NoError(t, err)
				require.Equal(t, 1, state.Len())
			}
			require.NoError(t, m.Register("f").Put(ctx, []byte("hides the counter")))
			require.NoError(t, m.Delete(ctx, "f", kvstore.TTL(time.Second)))
			_, err := m.Get(ctx, "f")
			require.ErrorIs(t, err, kvstore.ErrNotFound)

			require.NoError(t, m.Counter("n").Add(ctx, 1, kvstore.RequestID("once")))
			require.NoError(t, m.Put(ctx, "n", []byte("7")))
			require.NoError(t, m.Counter("n").Add(ctx, 1, kvstore.RequestID("once")))
			require.NoError(t, m.Set("s").Add(ctx, "not a value"))
			all, err := m.All(ctx)
			require.NoError(t, err)
			require.Equal(t, map[string][]byte{"n": []byte("7")}, all)

			time.Sleep(2 * time.Second)
			all, err = m.All(ctx)
			require.NoError(t, err)
			require.Empty(t, all, "the emptied map has kept its expiry")
		}
	})
}

func TestConcurrentPutsOfAFieldDoNotAddUp(t *testing.T) {
	for _, level := range []kvstore.Consistency{kvstore.One, kvstore.Quorum} {
		Run(t, 1, nil, func(c *Cluster) {
			c.Ready()
			ctx := c.T.Context()
			var writers sync.WaitGroup
			for i, n := range c.Nodes() {
				writers.Go(func() { assert.NoError(c.T, n.Map("m").Put(ctx, "f", fmt.Append(nil, 10+i), level)) })
			}
			writers.Wait()
			got, err := c.Node(0).Map("m").Get(ctx, "f", kvstore.All)
			require.NoError(c.T, err)
			require.Contains(c.T, []string{"10", "11", "12"}, string(got))

			require.NoError(c.T, c.Node(0).Map("m").Put(ctx, "mixed", []byte("5")))
			require.NoError(c.T, c.Node(1).Map("m").Counter("mixed").Add(ctx, 1))
			c.Check()
		})
	}
}
