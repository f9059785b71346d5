//go:build system || invariants

package nodetest

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/launch"
)

// habitVariable names the habit of a process that TestHabitsOfTheHost has started.
const habitVariable = "KVSTORE_TEST_HABIT"

// habits are what a program may do to its process, again and again, while its nodes run.
var habits = map[string]func(t *testing.T){
	"umask":       func(*testing.T) { syscall.Umask(0) },
	"environment": spoilEnvironment,
	"fork":        startChild,
	"signals":     interruptAllThreads,
	"processors":  func(*testing.T) { runtime.GOMAXPROCS(1 + runtime.GOMAXPROCS(0)%2) },
	"collector":   collectAlways,
}

// TestHabitsOfTheHost gives each habit a process of its own, since it changes all of that.
func TestHabitsOfTheHost(t *testing.T) {
	if habit := habits[os.Getenv(habitVariable)]; habit != nil {
		serveBeside(t, habit)
		return
	}
	effort.SkipInQuickRun(t)
	for name := range habits {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			child := exec.Command(os.Args[0], "-test.run=^TestHabitsOfTheHost$", "-test.timeout=5m")
			child.Env = append(os.Environ(), habitVariable+"="+name, "KVTEST_SIZE=full")
			out, err := child.CombinedOutput()
			require.NoError(t, err, "%s", out)
		})
	}
}

// serveBeside has two nodes take writes, make checkpoints and restart while the program indulges a habit.
func serveBeside(t *testing.T, habit func(*testing.T)) {
	const restarts, keys = 3, 20
	root, addrs := t.TempDir(), []string{launch.FreeAddr(t), launch.FreeAddr(t)}
	open := func(i int) *kvstore.DB {
		id := strconv.Itoa(i)
		return launch.Open(t, filepath.Join(root, id), &kvstore.Options{NodeID: id, Listen: addrs[i], Seeds: addrs, Expect: 2, Partitions: 16})
	}
	first, second := open(0), open(1)
	launch.AwaitReady(t, first, second)
	defer repeat(func() { habit(t) })()

	for round := range restarts {
		for k := range keys {
			_, err := second.Put(t.Context(), fmt.Sprint(round, "/", k), []byte("value"))
			require.NoError(t, err)
		}
		require.NoError(t, second.Checkpoint(t.Context(), filepath.Join(root, fmt.Sprint("checkpoint", round))))
		require.NoError(t, second.Close())
		second = open(1) // on the same directory and port, which no child may have kept
		launch.AwaitReady(t, second)
	}
	for k := range restarts * keys {
		it, err := second.Get(t.Context(), fmt.Sprint(k/keys, "/", k%keys), kvstore.One)
		require.NoError(t, err)
		require.Equal(t, "value", string(it.Value))
	}
	require.NoError(t, second.Close())
	requirePrivate(t, filepath.Join(root, "1"))
	requirePrivate(t, filepath.Join(root, "checkpoint1"))
}

// repeat calls f every millisecond, until stop is called.
func repeat(f func()) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() {
		for tick := time.Tick(time.Millisecond); ctx.Err() == nil; <-tick {
			f()
		}
	})
	return func() {
		cancel()
		running.Wait()
	}
}

// requirePrivate checks that only the owner has access to anything in a directory.
func requirePrivate(t *testing.T, dir string) {
	require.NoError(t, filepath.Walk(dir, func(name string, info fs.FileInfo, err error) error {
		if err == nil {
			require.Zero(t, info.Mode().Perm()&0o077, name)
		}
		return err
	}))
}

func collectAlways(*testing.T) {
	debug.SetGCPercent(10)
	runtime.GC()
}

func spoilEnvironment(t *testing.T) {
	os.Clearenv()
	assert.NoError(t, os.Setenv("TMPDIR", "/no/such/directory"))
	assert.NoError(t, os.Setenv("KVSTORE_SEEDS", "no address"))
}

// startChild runs a program, and checks that it has inherited no file of a node.
func startChild(t *testing.T) {
	descriptors, err := exec.Command("ls", "-l", "/proc/self/fd/").Output()
	assert.NoError(t, err)
	assert.NotContains(t, string(descriptors), t.Name())
}

var handleSignals = sync.OnceFunc(func() { signal.Notify(make(chan os.Signal, 1), syscall.SIGUSR1) })

// interruptAllThreads sends a signal that the program handles to each of its threads, and so into its system calls.
func interruptAllThreads(t *testing.T) {
	handleSignals()
	threads, err := os.ReadDir("/proc/self/task")
	assert.NoError(t, err)
	for _, thread := range threads {
		id, _ := strconv.Atoi(thread.Name())
		_ = syscall.Tgkill(os.Getpid(), id, syscall.SIGUSR1) // The thread may have ended.
	}
}
