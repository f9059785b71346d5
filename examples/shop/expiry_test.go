package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/kvtest"
)

// TestACartExpires is shown in docs/recipes.md.
func TestACartExpires(t *testing.T) {
	kvtest.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Ready()
		s := &shop{db: c.Node(0)}
		require.NoError(c.T, s.addToCart(c.T.Context(), "ann", "tea", ""))
		cartAt := func(offset time.Duration) map[string]int64 {
			for i := range c.Nodes() {
				c.Skew(i, offset)
			}
			time.Sleep(10 * time.Second) // The nodes compare their clocks.
			cart, err := s.cart(c.T.Context(), "ann")
			require.NoError(c.T, err)
			return cart
		}
		require.NotEmpty(c.T, cartAt(cartIdle-time.Minute))
		require.Empty(c.T, cartAt(cartIdle))
	})
}
