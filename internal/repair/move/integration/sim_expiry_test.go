//go:build system || invariants

package integration_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

// A read at a fast clock has missed a value. All owners then lose their expiry watermarks in a restart, and are
// replaced. The value must not come back, although the other clocks are far from its deadline.
func TestSimExpiryOutlastsARestartAndAMove(t *testing.T) {
	tolerant := func(_ int, o *kvstore.Options) { o.MaxClockOffset = time.Minute }
	staged(t, 1, kvtest.Options{Nodes: 3, Spares: 3, Configure: tolerant}, nil, func(s *stage) {
		_, err := s.Node(1).DB().Put(ctx, "key", []byte("value"), kvstore.TTL(50*time.Second), kvstore.All)
		require.NoError(s.T, err)
		s.Skew(0, 55*time.Second)
		_, err = s.Node(0).DB().Get(ctx, "key")
		require.ErrorIs(s.T, err, kvstore.ErrNotFound)
		s.Skew(0, 0)

		for i := range 3 {
			s.Stop(i)
		}
		for i := range 3 {
			s.Restart(i)
		}
		s.Ready()
		s.hold(swapping([]int{3, 4, 5}, 0, 1, 2))
		s.finish()
		_, err = s.Node(3).DB().Get(ctx, "key")
		require.ErrorIs(s.T, err, kvstore.ErrNotFound)
	})
}
