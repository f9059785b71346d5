//go:build system || invariants

package nodetest

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/launch"
)

func TestNodeKeepsItsPlaceAndEndsWithItsInput(t *testing.T) {
	n := launch.NewNodes(t, 1)[0]
	n.Start(t)
	_, err := launch.Dial(t, nil, n).Put(t.Context(), "key", []byte("value"))
	require.NoError(t, err)
	n.Kill()
	require.Error(t, n.Wait())

	n.Start(t)
	item, err := launch.Dial(t, nil, n).Get(t.Context(), "key")
	require.NoError(t, err)
	require.Equal(t, "value", string(item.Value))
	require.NoError(t, n.In.Close())
	require.NoError(t, n.Wait())
}
