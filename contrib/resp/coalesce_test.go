package resp

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
)

// A heldNode counts its holds, and changes no counter until resume is closed.
type heldNode struct {
	nodeInternals
	holds, releases atomic.Int32
	resume          chan struct{}
}

func (n *heldNode) Hold()    { n.holds.Add(1) }
func (n *heldNode) Release() { n.releases.Add(1) }

func (n *heldNode) Mutate(ctx context.Context, key string, m crdt.Mutation, level kvstore.Consistency) (kvstore.Item, error) {
	<-n.resume
	return n.nodeInternals.Mutate(ctx, key, m, level)
}

func TestMessagesAreHeldOnlyBesideABusyConnection(t *testing.T) {
	inVirtualTime(t, Options{}, func(t *testing.T, s *Server, connect func() *wire) {
		node := &heldNode{nodeInternals: s.node, resume: make(chan struct{})}
		s.node = node
		resume := sync.OnceFunc(func() { close(node.resume) })
		defer resume() // Close waits for the command, also after a failure.
		w, other := connect(), connect()
		holdsAfterGet := func() int {
			synctest.Wait()
			require.Equal(t, "nil", w.do("GET k"))
			synctest.Wait()
			require.Equal(t, node.holds.Load(), node.releases.Load())
			return int(node.holds.Load())
		}
		require.Equal(t, 0, holdsAfterGet())

		connect().Write(encode("GET unread"))
		require.Equal(t, 0, holdsAfterGet(), "a connection that waits for its client is not busy")

		other.Write(encode("INCR n"))
		require.Equal(t, 1, holdsAfterGet())
		require.Equal(t, 2, holdsAfterGet())

		resume()
		require.Equal(t, ":1", other.reply())
		require.Equal(t, 2, holdsAfterGet())
	})
}
