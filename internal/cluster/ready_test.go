package cluster

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/store"
)

// A call that waits for a newer epoch wakes up as soon as that is published, which can be before the node notices its
// own removal.
func TestNoCallContinuesInAViewWithoutItsNode(t *testing.T) {
	c := new(Cluster)
	c.ready.Store(true)
	c.view.Store(&View{Place: &store.Place{Self: -1}})
	_, err := c.ViewIfReady()
	require.ErrorIs(t, err, errs.NotReady)
	_, err = c.ViewIfReadyOrLeaving()
	require.ErrorIs(t, err, errs.NotReady)
}
