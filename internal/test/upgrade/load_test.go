//go:build (system || invariants) && unix

package upgrade

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// load runs a writer at each node, even across restarts. The finish function stops the writers, and checks that
// every acknowledged write is present and the counter is exact. All nodes must be running when it is called.
func load(t *testing.T, nodes []*node) (finish func()) {
	var writers sync.WaitGroup
	var stop atomic.Bool
	var counted atomic.Int64
	acked := make([]map[string]string, len(nodes))
	for i, n := range nodes {
		acked[i] = map[string]string{}
		writers.Go(func() {
			for k := 0; !stop.Load() && t.Context().Err() == nil; k++ {
				key, value := fmt.Sprint("writer ", i, " key ", k%50), fmt.Sprint(k)
				if a, err := n.ask(question{Do: "put", Key: key, Value: value}); err != nil || a.Error != "" {
					delete(acked[i], key) // it may be there or not
					time.Sleep(10 * time.Millisecond)
				} else {
					acked[i][key] = value
				}
				// The request ID makes the addition count once, however often it is sent.
				for t.Context().Err() == nil {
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
	return func() {
		t.Helper()
		stop.Store(true)
		writers.Wait()
		for i := range nodes {
			for key, value := range acked[i] {
				require.Equal(t, []string{value}, nodes[(i+1)%len(nodes)].must(t, question{Do: "get", Key: key}).Values, key)
			}
		}
		require.Equal(t, counted.Load(), nodes[0].must(t, question{Do: "counted", Key: "writers"}).Count)
		require.Positive(t, counted.Load())
	}
}
