package resp

import (
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// Commands that read before they write work at One on the small side of a split, although the node reads at Quorum.
func TestWritesAtOneOutlastASplit(t *testing.T) {
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Settle()
		p := make(pipes)
		s := serve(p, c.Node(2).DB(), Options{Read: kvstore.One, Write: kvstore.One})
		defer s.Close()
		near, far := net.Pipe()
		p <- far
		w := newWire(c.T, near)
		near.SetDeadline(time.Time{})
		c.Partition([]int{2})
		time.Sleep(30 * time.Second)
		for _, step := range [][2]string{
			{"INCR n", ":1"}, {"INCRBY n 2", ":3"},
			{"SADD s a b", ":2"}, {"SREM s a", ":1"}, {"SREM s b", ":1"}, {"EXISTS s", ":0"},
			{"SET k 1 KEEPTTL", "+OK"}, {"EXPIRE k 100", ":1"}, {"PERSIST k", ":1"}, {"DEL k", ":1"},
		} {
			require.Equal(c.T, step[1], w.do(step[0]), step[0])
		}
	})
}
