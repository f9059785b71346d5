//go:build (system || invariants) && unix

package nodetest

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
)

// change does one of causalCalls, or gives its count.
func change(db *kvstore.DB, q question) (n int, err error) {
	for _, c := range causalCalls {
		if c.name == q.Call && q.Do == "count" {
			return c.count(db, q.Key)
		} else if c.name == q.Call {
			return 0, c.do(ctx, db, q.Key, 1000*os.Getpid()+int(q.N), kvstore.Default) // each process counts its own questions
		}
	}
	return 0, fmt.Errorf("no call %q", q.Call)
}

// TestProcessHangs: one of three processes is stopped by a signal. Causal writes through the
// others go on at once, and when it runs again each was done once.
func TestProcessHangs(t *testing.T) {
	effort.SkipInRaceRun(t)
	c := newProcessCluster(t)
	const keys = 12 // so that each process is the first owner of some
	each := func(do func(call, key string)) {
		var all sync.WaitGroup
		for _, call := range causalCalls {
			for k := range keys {
				all.Go(func() { do(call.name, call.name+strconv.Itoa(k)) })
			}
		}
		all.Wait()
	}
	ask := func(i int, call, key string) time.Duration {
		start := time.Now()
		a := c.nodes[i].ask(question{Do: "change", Call: call, Key: key})
		if a.Error != "" {
			t.Errorf("%s through %s: %s", call, c.nodes[i].node.ID, a.Error)
		}
		return time.Since(start)
	}
	each(func(call, key string) { ask(2, call, key) })
	require.NoError(t, c.nodes[2].signal(syscall.SIGSTOP))
	defer c.nodes[2].signal(syscall.SIGCONT)
	time.Sleep(20 * time.Millisecond) // what it is told from now on comes after its last answer
	var mu sync.Mutex
	var took []time.Duration
	each(func(call, key string) {
		for i := range 2 {
			d := ask(i, call, key)
			mu.Lock()
			took = append(took, d)
			mu.Unlock()
		}
	})
	slices.Sort(took)
	t.Logf("%d calls: median %v, worst %v", len(took), took[len(took)/2], took[len(took)-1])
	require.Less(t, took[len(took)-1], 2*time.Second, "MaxRequest is 3 s")
	require.NoError(t, c.nodes[2].proceed())
	c.settle(t)
	each(func(call, key string) {
		for i := range 3 {
			a := c.nodes[i].ask(question{Do: "count", Call: call, Key: key})
			if a.Error != "" || a.Count != 3 {
				t.Errorf("%s through %s: %d and not 3, %s", key, c.nodes[i].node.ID, a.Count, a.Error)
			}
		}
	})
}
