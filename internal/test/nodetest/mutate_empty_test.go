package nodetest

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestEmptyValueIsAbsentToMergeables: however the empty value came there, and through a client too.
func TestEmptyValueIsAbsentToMergeables(t *testing.T) {
	kvtest.Run(t, 1, &kvtest.Options{Nodes: 4}, func(c *kvtest.Cluster) {
		c.Ready()
		db, beside := c.Node(0).DB(), kvstore.Replaces(kvstore.Version{})
		putEmpty := func(key string, opts ...kvstore.PutOption) error {
			_, err := db.Put(ctx, key, nil, opts...)
			return err
		}
		for how, empty := range map[string]func(key string) error{
			"put":      func(key string) error { return putEmpty(key) },
			"siblings": func(key string) error { return errors.Join(putEmpty(key, beside), putEmpty(key, beside)) },
			"update": func(key string) error {
				_, err := db.Update(ctx, key, func(it kvstore.Item) ([]byte, error) { return it.Value, nil }, kvstore.TTL(time.Hour))
				return err
			},
		} {
			for way, m := range map[string]kvstore.Mergeable{"node": db, "client": c.Client(nil)} {
				key := how + way
				require.NoError(c.T, errors.Join(empty(key+"n"), empty(key+"s"), empty(key+"m")))
				it, err := db.Get(ctx, key+"n")
				require.NoError(c.T, err)
				require.Empty(c.T, it.Value)
				counter, set, field := m.Counter(key+"n"), m.Set(key+"s"), m.Map(key+"m").Counter("milk")
				for want := range 2 {
					require.EqualValues(c.T, want, sim.Count(c.T, counter), key)
					require.EqualValues(c.T, want, sim.Count(c.T, field), key)
					elements, err := set.Elements(ctx)
					require.NoError(c.T, err, key)
					require.Len(c.T, elements, want, key)
					require.NoError(c.T, errors.Join(counter.Add(ctx, 1), set.Add(ctx, "a"), field.Add(ctx, 1)), key)
				}
			}
		}

		// One that is written concurrently does not hide the counter, also from those who write it back.
		require.NoError(c.T, errors.Join(db.Counter("n").Add(ctx, 5), putEmpty("n", beside)))
		it, err := db.Get(ctx, "n")
		require.NoError(c.T, err)
		require.True(c.T, crdt.Encoded(it.Value))
		require.EqualValues(c.T, 5, sim.Count(c.T, db.Counter("n")))
	})
}
