package cluster

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/replica"
)

func TestOperationHasOneHandler(t *testing.T) {
	c, serve := new(Cluster), func(Request) {}
	c.Handle(replica.OpRead, serve)
	c.Handle(replica.OpWrite, serve)
	require.Panics(t, func() { c.Handle(replica.OpRead, serve) })
	require.Panics(t, func() { c.HandleOnWorker(replica.OpWrite, serve) })
}
