package resp

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/bridge"
	"example.com/kvstore/kvtest"
)

// A survey asks all members. If each made some for every epoch, a large cluster would do little else.
func TestEpochsCostNoSurveys(t *testing.T) {
	kvtest.Run(t, 1, &kvtest.Options{Nodes: 8}, func(c *kvtest.Cluster) {
		c.Settle()
		db, ctx := c.Node(0).DB(), c.T.Context()
		s := serve(make(pipes), db, Options{})
		defer s.Close()
		for i := range 20 {
			_, epoch, err := bridge.MemberOf(db).Intent(ctx)
			require.NoError(c.T, err)
			_, err = bridge.MemberOf(db).SwapIntent(ctx, epoch, fmt.Append(nil, i))
			require.NoError(c.T, err)
			time.Sleep(100 * time.Millisecond)
		}
		require.LessOrEqual(c.T, s.members.pollsStarted.Load(), int64(3))

		require.NoError(c.T, db.Leave(ctx))
		time.Sleep(time.Second)
		require.True(c.T, s.members.latest.Load().leaving, "a node that leaves looks at once")
	})
}
