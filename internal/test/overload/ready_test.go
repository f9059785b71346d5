//go:build system || invariants

package overload

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/ring"
)

func isAboutMissedWrites(err error) bool {
	return err != nil && (strings.Contains(err.Error(), "missed writes") || strings.Contains(err.Error(), "lacks data"))
}

// overflowBuffers makes the given nodes refuse writes that node 0 stores.
func overflowBuffers(c *kvtest.Cluster, nodes ...int) {
	for _, i := range nodes {
		c.SlowDisk(i, time.Second)
	}
	owned := keysOwnedBy(node(c, 0), 0, 150*len(c.Nodes())/3)
	together(len(owned), func(i int) {
		time.Sleep(time.Duration(i) * 900 * time.Millisecond / time.Duration(len(owned)))
		_, err := node(c, 0).Put(ctx, owned[i], largeValue(i), kvstore.One)
		require.NoError(c.T, err)
	})
	for _, i := range nodes {
		c.SlowDisk(i, 0)
	}
}

// keysOwnedBy returns n keys of which the member is an owner.
func keysOwnedBy(db *kvstore.DB, member int32, n int) (keys []string) {
	r := db.Ring()
	for i := 0; len(keys) < n; i++ {
		key := fmt.Sprint("doc/", i)
		for _, owner := range r.Owners(r.Partition(ring.Token(key))) {
			if owner == member {
				keys = append(keys, key)
			}
		}
	}
	return keys
}

func countBehind(c *kvtest.Cluster) (behind int) {
	for _, n := range c.Running() {
		if n.DB().Metrics().NeedExchange > 0 {
			behind++
		}
	}
	return behind
}

// awaitBehind waits until at least n nodes know that they have missed writes.
func awaitBehind(c *kvtest.Cluster, n int) {
	for began := time.Now(); countBehind(c) < n; time.Sleep(10 * time.Millisecond) {
		require.Less(c.T, time.Since(began), time.Minute, "too few nodes have missed writes")
	}
}

func TestMostNodesStayReadyBesideACompleteOne(t *testing.T) {
	for _, nodes := range []int{3, 5} {
		t.Run(fmt.Sprint(nodes), func(t *testing.T) {
			runCluster(t, nodes, func(c *kvtest.Cluster) {
				overflowBuffers(c, []int{1, 2, 3, 4}[:nodes-1]...)
				awaitBehind(c, nodes/2+1)
				for countBehind(c) > 0 {
					require.NoError(c.T, checkHalfReady(c))
					time.Sleep(200 * time.Millisecond)
				}
			})
		})
	}
}

func TestOneNodeThatMissedWritesIsUnready(t *testing.T) {
	runCluster(t, 3, func(c *kvtest.Cluster) {
		overflowBuffers(c, 2)
		awaitBehind(c, 1)
		require.True(c.T, isAboutMissedWrites(node(c, 2).Health(ctx)))
	})
}

func TestReturningNodesStayUnreadyBesideACompleteOne(t *testing.T) {
	for name, absence := range map[string]struct{ begin, end func(c *kvtest.Cluster) }{
		"down": {
			begin: func(c *kvtest.Cluster) {
				c.Stop(1)
				c.Stop(2)
			},
			end: func(c *kvtest.Cluster) {
				c.Restart(1)
				c.Restart(2)
			},
		},
		"cut off": {
			begin: func(c *kvtest.Cluster) { c.Partition([]int{0}, []int{1, 2}) },
			end:   (*kvtest.Cluster).Heal,
		},
	} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, 3, func(c *kvtest.Cluster) {
				absence.begin(c)
				time.Sleep(15 * time.Second)
				_, err := node(c, 0).Put(ctx, "key", []byte("value"), kvstore.One)
				require.NoError(c.T, err)
				absence.end(c)
				awaitBehind(c, 2)
				for _, i := range []int{1, 2} {
					require.True(c.T, isAboutMissedWrites(node(c, i).Health(ctx)), "node %d", i)
				}
			})
		})
	}
}
