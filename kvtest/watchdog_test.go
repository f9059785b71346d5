package kvtest

import (
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestWatchdogEndsAStuckRun runs each stuck scenario in a process of its own, which the watchdog must end.
func TestWatchdogEndsAStuckRun(t *testing.T) {
	scenarios := map[string]func(){
		"waits": func() {
			var mu sync.Mutex
			mu.Lock()
			time.AfterFunc(time.Second, mu.Unlock)
			mu.Lock() // Virtual time stands still while a goroutine waits for a mutex.
		},
		"spins": func() {
			for began := time.Now(); time.Since(began) < time.Second; {
			}
		},
	}
	if stuck := scenarios[os.Getenv("KVTEST_STUCK")]; stuck != nil {
		Run(t, 1, &Options{Nodes: 1, Stall: 100 * time.Millisecond}, func(*Cluster) { stuck() })
		return
	}
	for name := range scenarios {
		child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$", "-test.timeout=2m")
		child.Env = append(os.Environ(), "KVTEST_STUCK="+name)
		out, err := child.CombinedOutput()
		require.Error(t, err, name)
		require.Contains(t, string(out), "nothing happened for 100ms", name)
		aboveStacks, _, _ := strings.Cut(string(out), "[running")
		require.Regexp(t, "(?s)Mutex.*socket.*context", aboveStacks, name)
	}
}
