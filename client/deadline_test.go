package client_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// Only the node knows that a mutation was not applied, so its error must arrive before the client gives up.
func TestMutationWithShortTimeoutLearnsItsOutcome(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{Nodes: 3}, func(t *testing.T, c *kvtest.Cluster) {
		cl := c.Client(nil)
		// The timeouts end at different points between the node's periodic deadline checks.
		for i := range 8 {
			counter := cl.Counter(key(i))
			require.NoError(t, counter.Add(ctx, 1))
			for _, other := range owners(cl.Ring(), key(i))[1:] {
				c.Freeze(int(other), 200*time.Millisecond)
			}
			short, cancel := context.WithTimeout(ctx, time.Duration(150+3*i)*time.Millisecond)
			err := counter.Add(short, 1)
			cancel()
			require.ErrorIs(t, err, kvstore.ErrTimeout)
			require.Equal(t, kvstore.NotApplied, kvstore.OutcomeOf(err), "%v", err)
			time.Sleep(5 * time.Second)
		}
	})
}

func TestConditionalPutWithShortTimeoutLearnsItsOutcome(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{Nodes: 3}, func(t *testing.T, c *kvtest.Cluster) {
		cl := c.Client(nil)
		for i := range 8 {
			version, err := cl.Put(ctx, key(i), nil, kvstore.IfAbsent)
			require.NoError(t, err)
			for _, other := range owners(cl.Ring(), key(i))[1:] {
				c.Freeze(int(other), 200*time.Millisecond)
			}
			short, cancel := context.WithTimeout(ctx, time.Duration(150+3*i)*time.Millisecond)
			_, err = cl.Put(short, key(i), nil, kvstore.IfUnchanged(version))
			cancel()
			require.ErrorIs(t, err, kvstore.ErrTimeout)
			require.Equal(t, kvstore.NotApplied, kvstore.OutcomeOf(err), "%v", err)
			time.Sleep(5 * time.Second)
		}
	})
}
