package owner_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/vclock"
)

// TestSimLateHandOver: a node whose own stamps are far ahead has another one coordinate its write.
// That one stands still until long after the caller has given up, and then does not stamp it.
func TestSimLateHandOver(t *testing.T) {
	const wrong, timeout = 2, time.Second
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		c.Settle()
		sim.PutTestValue(c, 0, "k", 1)
		db := c.Node(wrong).DB()
		s := probe.Store(db)
		_, err := s.Horizons.AdvanceClosedTimestamp(s.Place().Ring.NewSet(), vclock.NewStamp(time.Now().Add(time.Hour)))
		require.NoError(c.T, err)
		require.Zero(c.T, s.Clock.TimestampForMessage(), "its messages have no stamp of its own")
		_, err = db.Put(ctx, "other", []byte("handed over"))
		require.NoError(c.T, err)

		c.Freeze(0, 3*timeout)
		c.Freeze(1, 3*timeout)
		soon, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		_, err = db.Put(soon, "k", []byte("late"))
		require.Equal(c.T, kvstore.Unknown, kvstore.OutcomeOf(err), "%v", err)
		time.Sleep(5 * timeout)
		sim.RequireTestValue(c, 0, "k", 1)
	})
}
