//go:build (system || invariants) && replayable

package simulation

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/kvtest"
)

// TestSimGoroutineOrder checks that each GOROUTINE_ORDER interleaves goroutines in its own way, and always in the same
// way. The runtime reads the variable at startup, so each run needs a process.
func TestSimGoroutineOrder(t *testing.T) {
	if os.Getenv("PRINT_INTERLEAVING") != "" {
		kvtest.Run(t, 1, nil, func(*kvtest.Cluster) { fmt.Printf("<%s>\n", interleave("abc")) })
		return
	}
	interleaving := func(order int) string {
		child := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
		child.Env = append(os.Environ(), "PRINT_INTERLEAVING=1", fmt.Sprint("GOROUTINE_ORDER=", order))
		output, err := child.CombinedOutput()
		require.NoError(t, err, "%s", output)
		return string(regexp.MustCompile(`<[abc]+>`).Find(output))
	}
	var seen []string
	for order := range 4 {
		got := interleaving(order)
		require.Equal(t, got, interleaving(order), "order %d", order)
		require.NotContains(t, seen, got, "order %d", order)
		preempted := regexp.MustCompile(`a[bc]+a`).MatchString(got)
		require.Equal(t, order != 0, preempted, "order %d", order)
		seen = append(seen, got)
	}
}

// interleave starts a goroutine for each letter, which appends that letter to the result many times.
func interleave(letters string) (result []byte) {
	var mu sync.Mutex
	var writers sync.WaitGroup
	for _, letter := range []byte(letters) {
		writers.Go(func() {
			for range 10_000 {
				mu.Lock()
				result = append(result, letter)
				mu.Unlock()
			}
		})
	}
	writers.Wait()
	return result
}
