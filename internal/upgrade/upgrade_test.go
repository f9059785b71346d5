//go:build unix

// Package upgrade holds the present version to what users of the released one were
// promised: their programs build, their directories open whole, and nodes of both
// versions are one cluster while it is upgraded.
package upgrade

import (
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestUpgrade(t *testing.T) {
	if os.Getenv("KVSTORE_THOROUGH") == "" && os.Getenv("KVSTORE_TORTURE") == "" {
		t.Skip("it builds the released version; runs with KVSTORE_THOROUGH=1")
	}
	before, after := buildReleased(t), buildWith(t, root)
	t.Run("lone node", func(t *testing.T) { testLoneNode(t, before, after) })
	t.Run("cluster", func(t *testing.T) { testCluster(t, before, after) })
}

// A lone node's directory, closed or killed, opens whole in the new version; and the old one
// opens what the new one has written.
func testLoneNode(t *testing.T, before, after build) {
	n := &node{Dir: t.TempDir(), ID: "lone", Memory: 32 << 20}
	t.Cleanup(func() { _ = n.kill() })
	n.start(t, before)
	n.must(t, question{Do: "ready", Delta: 1})
	closed := fill(t, n, "closed")
	n.stop(t)
	n.start(t, before)
	n.must(t, question{Do: "ready", Delta: 1})
	killed := fill(t, n, "killed")
	require.NoError(t, n.kill())

	n.start(t, after)
	n.must(t, question{Do: "ready", Delta: 1})
	closed.check(t, n)
	killed.check(t, n)
	later := fill(t, n, "later")
	n.stop(t)

	n.start(t, before)
	n.must(t, question{Do: "ready", Delta: 1})
	closed.check(t, n)
	killed.check(t, n)
	later.check(t, n)
	n.stop(t)
}

// The members of a cluster are upgraded one after the other under load, one of them is taken
// back to the old version and upgraded again. No acknowledged write is lost and counts are exact.
func testCluster(t *testing.T, before, after build) {
	nodes := cluster(t, 3)
	for _, n := range nodes {
		n.start(t, before)
	}
	for _, n := range nodes {
		n.must(t, question{Do: "ready", Delta: 3})
	}
	all := []contents{fill(t, nodes[0], "old")}

	// A writer at each node; what it has to say is right whatever happens to the nodes.
	var writers sync.WaitGroup
	var stop atomic.Bool
	var counted atomic.Int64
	acked := make([]map[string]string, len(nodes))
	for i, n := range nodes {
		acked[i] = map[string]string{}
		writers.Go(func() {
			for k := 0; !stop.Load(); k++ {
				key, value := fmt.Sprint("writer ", i, " key ", k%50), fmt.Sprint(k)
				if a, err := n.ask(question{Do: "put", Key: key, Value: value}); err != nil || a.Error != "" {
					delete(acked[i], key) // it may be there or not
					time.Sleep(10 * time.Millisecond)
				} else {
					acked[i][key] = value
				}
				// Under its name it is counted once, however often it is sent.
				for {
					a, err := n.ask(question{Do: "count", Key: "writers", Value: fmt.Sprint(i, " ", k), Delta: 1})
					if err == nil && a.Error == "" {
						counted.Add(1)
						break
					}
					time.Sleep(10 * time.Millisecond)
				}
			}
		})
	}
	defer func() { stop.Store(true) }()
	change := func(n *node, b build, name string) {
		t.Helper()
		n.stop(t)
		n.start(t, b)
		for _, other := range nodes {
			other.must(t, question{Do: "ready", Delta: 3})
		}
		all = append(all, fill(t, n, name))
		for _, c := range all {
			for _, other := range nodes {
				c.check(t, other)
			}
		}
	}
	change(nodes[1], after, "first new")
	change(nodes[1], before, "taken back")
	change(nodes[1], after, "new again")
	change(nodes[0], after, "second new")
	change(nodes[2], after, "all new")
	stop.Store(true)
	writers.Wait()
	for i := range nodes {
		for key, value := range acked[i] {
			require.Equal(t, []string{value}, nodes[(i+1)%len(nodes)].must(t, question{Do: "get", Key: key}).Values, key)
		}
	}
	require.Equal(t, counted.Load(), nodes[0].must(t, question{Do: "counted", Key: "writers"}).Count)
	for _, n := range nodes {
		n.must(t, question{Do: "repair"})
	}
	for _, n := range nodes {
		n.stop(t)
	}
}
