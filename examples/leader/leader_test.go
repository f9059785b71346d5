package leader_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/examples/leader"
	"example.com/kvstore/kvtest"
)

// Ann is frozen just after she has made sure that she leads. Bob takes over. When she wakes up she goes
// on with her write, and only the token stops it.
func TestTokenRefusesALeaderThatWasFrozen(t *testing.T) {
	kvtest.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Settle()
		ctx, stop := context.WithCancel(context.Background())
		var ledger leader.Ledger
		annLeads, annWrote, ended := make(chan struct{}), make(chan error), make(chan error)
		const pause = 3 * leader.TTL

		go func() {
			ended <- leader.RunAt(ctx, c.Node(0), "ann:80", func(_ context.Context, token uint64) error {
				if err := ledger.Append(token, "Ann leads"); err != nil {
					return err
				}
				close(annLeads)
				time.Sleep(pause)
				annWrote <- ledger.Append(token, "Ann still leads")
				return nil
			})
		}()
		requireLeader := func(want string) {
			addr, err := leader.Find(ctx, c.Node(2))
			require.NoError(c.T, err)
			require.Equal(c.T, want, addr)
		}
		<-annLeads
		requireLeader("ann:80")
		c.Freeze(0, pause)

		go func() {
			ended <- leader.RunAt(ctx, c.Node(1), "bob:80", func(term context.Context, token uint64) error {
				if err := ledger.Append(token, "Bob leads"); err != nil {
					return err
				}
				<-term.Done()
				time.Sleep(2 * time.Second) // he finishes his work before another may begin
				return term.Err()
			})
		}()
		require.ErrorIs(c.T, <-annWrote, leader.ErrDeposed)
		require.Equal(c.T, []string{"Ann leads", "Bob leads"}, ledger.Lines())
		requireLeader("bob:80")

		stop()
		require.ErrorIs(c.T, <-ended, context.Canceled)
		require.ErrorIs(c.T, <-ended, context.Canceled)
	})
}
