package client_test

import (
	"bytes"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

func TestIsolatedNodeIsAvoidedUntilItRecovers(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	const (
		isolated = 1
		// callInterval is long enough for each call to qualify as a trial of a failing node.
		callInterval = 600 * time.Millisecond
	)
	grants := []kvstore.Grant{
		{Name: "app", Tokens: []string{"app-token"}, Read: []string{"key/"}, Write: []string{"key/"}},
		{Name: "all", Tokens: []string{"all-token"}, Read: []string{""}, Write: []string{""}},
	}
	options := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.Grants = grants }}
	for _, test := range []struct {
		name, token     string
		dialsAfterFault bool
	}{
		{"connected client with limited grants", "app-token", false},
		{"new client", "all-token", true},
	} {
		t.Run(test.name, func(t *testing.T) {
			sim.RunWhenReady(t, options, func(t *testing.T, c *kvtest.Cluster) {
				cl := c.Client(&client.Options{Token: test.token})
				k := keyAt(cl.Ring(), isolated)
				c.Partition([]int{isolated})
				if test.dialsAfterFault {
					time.Sleep(15 * time.Second)
					cl = c.Client(&client.Options{Token: test.token})
				}
				for began := c.Now(); c.Now()-began < 15*time.Second; time.Sleep(callInterval) {
					_, _ = cl.Put(ctx, k, nil) // These calls may fail while the client adapts.
				}
				for range 20 {
					began := c.Now()
					put(t, cl, k, "v")
					require.Less(t, c.Now()-began, 100*time.Millisecond)
					time.Sleep(callInterval)
				}

				c.Heal()
				c.Settle()
				time.Sleep(3 * time.Second)
				at, _ := trace(c, func() { get(t, cl, k) })
				require.EqualValues(t, isolated, at)
				_, hops := trace(c, func() { time.Sleep(3 * time.Second) })
				require.Zero(t, hops, "the probes have not stopped")
			})
		})
	}
}

// A denialCounter counts the denials in the audit log that is written to it.
type denialCounter struct{ atomic.Int64 }

func (d *denialCounter) Write(line []byte) (int, error) {
	d.Add(int64(bytes.Count(line, []byte("access denied"))))
	return len(line), nil
}

func TestDeniedProbeIsNotRepeated(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	var denials denialCounter
	options := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) {
		o.Grants = []kvstore.Grant{{Name: "app", Tokens: []string{"app-token"}, Write: []string{"key/"}}}
		o.Audit = slog.New(slog.NewTextHandler(&denials, nil))
	}}
	sim.RunWhenReady(t, options, func(t *testing.T, c *kvtest.Cluster) {
		cl := c.Client(&client.Options{Token: "app-token"})
		c.Stop(2)
		for i := range 100 {
			_, err := cl.Put(ctx, key(i), nil, kvstore.All)
			require.Error(t, err)
			time.Sleep(100 * time.Millisecond)
		}
		require.LessOrEqual(t, denials.Load(), int64(len(c.Running())))
	})
}

// Puts at All fail at every node while an owner is down. The only reads are the probes.
func TestNodesThatReachAQuorumAreSeldomProbed(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		cl := c.Client(nil)
		c.Stop(2)
		time.Sleep(10 * time.Second)
		countReads := func() uint64 { return c.Node(0).DB().Metrics().Gets + c.Node(1).DB().Metrics().Gets }
		before := countReads()
		for i := range 150 {
			_, err := cl.Put(ctx, key(i), nil, kvstore.All)
			require.ErrorIs(t, err, kvstore.ErrUnavailable)
			time.Sleep(100 * time.Millisecond)
		}
		require.EqualValues(t, 4, countReads()-before, "each of two nodes gets a probe at the start, and one after 10 s")
	})
}
