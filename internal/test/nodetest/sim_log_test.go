//go:build system || invariants

package nodetest

import (
	"log/slog"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// A hungPipe takes no line until it is closed.
type hungPipe chan struct{}

func (p hungPipe) Write(b []byte) (int, error) {
	<-p
	return len(b), nil
}

// Nodes whose log and listener hang from the start form a cluster, take a member back, and close.
func TestHungLogsAndListenersHoldNoNodeUp(t *testing.T) {
	var pipe hungPipe
	o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) {
		if pipe == nil {
			pipe = make(hungPipe)
		}
		o.Logger = slog.New(slog.NewTextHandler(pipe, nil))
		o.Events = &kvstore.EventListener{MemberChanged: func(kvstore.MemberInfo) { <-pipe }, EpochLearned: func(kvstore.EpochInfo) { <-pipe }}
	}}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		defer close(pipe)
		c.Settle()
		c.Stop(2)
		sim.PutTestValue(c, 0, "k", 1)
		c.Restart(2)
		c.Settle()
		sim.RequireTestValue(c, 2, "k", 1, kvstore.All)
		require.Zero(t, c.Node(0).DB().Metrics().DroppedLogLines, "they wait for the reader")
	})
}
