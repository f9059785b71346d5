package resp

import (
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
		w, stop := connectAt(c.T, c.Node(2).DB(), Options{Read: kvstore.One, Write: kvstore.One})
		defer stop()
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

// Each side of a split writes the string anew, and then makes a counter of it.
func TestANumberCountsOnceAfterASplit(t *testing.T) {
	countOnBothSides(t, kvstore.One)
	countOnBothSides(t, kvstore.Quorum)
}

func countOnBothSides(t *testing.T, ofMajority kvstore.Consistency) {
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Settle()
		var sides []*wire
		for i, level := range []kvstore.Consistency{ofMajority, kvstore.One} {
			w, stop := connectAt(c.T, c.Node(2*i).DB(), Options{Read: level, Write: level})
			defer stop()
			sides = append(sides, w)
		}
		require.Equal(c.T, "+OK", sides[0].do("SET n 100"))
		time.Sleep(time.Second)
		c.Partition([]int{2})
		time.Sleep(30 * time.Second)
		for _, w := range sides {
			require.Equal(c.T, []string{":1", ":101"}, w.pipe("EXPIRE n 9000", "INCR n"))
			time.Sleep(time.Second)
		}
		c.Heal()
		time.Sleep(2 * time.Minute) // for the owners to compare
		require.Equal(c.T, []string{"$102", ":103"}, sides[0].pipe("GET n", "INCR n"))
	})
}
