package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/kvtest"
)

// TestFlagsAfterARestart is the example that docs/using.md links to.
func TestFlagsAfterARestart(t *testing.T) {
	kvtest.Run(t, 1, nil, func(c *kvtest.Cluster) {
		start := func() *shop {
			c.Ready()
			s, err := newShop(c.T.Context(), c.Node(0))
			if err != nil {
				c.T.Fatal(err)
			}
			return s
		}
		s := start()
		c.Crash(0)
		s.flags.Close()

		c.Restart(0)
		s = start() // The old mirror would never see the flag.
		defer s.flags.Close()
		if err := s.setFlag(c.T.Context(), "sale", true); err != nil {
			c.T.Fatal(err)
		}
		time.Sleep(2 * time.Second) // simulated time
		if !s.enabled("sale") {
			c.T.Error("the flag did not arrive")
		}
	})
}

func TestAMirrorEndsWithItsNode(t *testing.T) {
	kvtest.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Ready()
		s, err := newShop(c.T.Context(), c.Node(0))
		require.NoError(c.T, err)
		defer s.flags.Close()
		c.Crash(0)
		c.Restart(0)
		c.Ready()
		require.NoError(c.T, s.setFlag(c.T.Context(), "sale", true))
		time.Sleep(time.Minute)
		require.False(c.T, s.enabled("sale"))
		require.ErrorIs(c.T, s.flags.Err(), kvtest.ErrCrashed)
	})
}
