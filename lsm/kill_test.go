package lsm

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"runtime/debug"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/vfs"
)

const (
	// killDir names the directory in which the process is to write until it is
	// killed.
	killDir     = "LSM_TEST_WRITE_UNTIL_KILLED"
	panicIn     = killDir + "_PANIC_IN" // a function: each of its operations on files panics
	killWriters = 4
	killSlots   = 40 // keys of each writer
)

// killStep is the n-th write of a writer: to a key of its own, or a delete of it.
func killStep(writer, n int) (key, value []byte) {
	key = fmt.Appendf(nil, "writer %d slot %d", writer, n%killSlots)
	if n%7 == 0 {
		return key, nil
	}
	value = fmt.Appendf(nil, "%d ", n)
	return key, append(value, bytes.Repeat(value, n%150)...)
}

func killOptions(dir string) *Options {
	return &Options{MemtableBytes: minMemtableBytes, Slices: 2, Shards: 4, ColdDir: dir + "-cold"}
}

// writeUntilKilled is the child: it goes on where each writer was, and prints
// what was acknowledged.
func writeUntilKilled(dir string) error {
	var next [killWriters]int
	if _, err := fmt.Sscan(os.Getenv(killDir+"_FROM"), &next[0], &next[1], &next[2], &next[3]); err != nil {
		return err
	}
	o := killOptions(dir)
	if place := os.Getenv(panicIn); place != "" {
		o.ScrubBytesPerSecond = 1 << 20
		if place == "(*Tree).maintenanceLoop" {
			o.ColdAfter = 1 // no child before it may move the tables, or it has nothing to do
		}
		o.FS = vfs.Faulty(vfs.OS, func(vfs.Op) error {
			if bytes.Contains(debug.Stack(), []byte("lsm."+place+"(")) {
				panic("hung in")
			}
			return nil
		})
	}
	tree, err := Open(dir, o)
	if err != nil {
		return err
	}
	var wg sync.WaitGroup
	failed := make(chan error, killWriters)
	for w, n := range next {
		wg.Go(func() {
			for ; ; n++ {
				key, value := killStep(w, n)
				var err error
				if value == nil {
					err = tree.Delete(key)
				} else {
					err = tree.Put(key, value)
				}
				if err == nil {
					_, err = fmt.Fprintf(os.Stdout, "%d %d\n", w, n)
				}
				if err != nil {
					failed <- err
					return
				}
			}
		})
	}
	return <-failed
}

// TestKill kills a process that writes to a real disk, again and again. Whatever
// it said was acknowledged is there, and nothing else but the writes under way.
func TestKill(t *testing.T) {
	cycles := sized(1000, 12, 4)
	dir := t.TempDir()
	r := rand.New(rand.NewPCG(1, 1))
	var acked [killWriters]int // the last write that was acknowledged
	acks, landed := 0, 0
	for cycle := range cycles {
		n := killOnce(t, dir, r, &acked)
		acks += n
		landed += killVerify(t, dir, &acked, fmt.Sprint("cycle ", cycle))
	}
	report, err := Check(dir)
	require.NoError(t, err)
	require.Empty(t, report.Problems)
	require.Positive(t, acks)
	t.Logf("%d kills, %d acknowledged writes, 0 lost, %d that were under way are there; then %v", cycles, acks, landed, report)
}

// killVerify opens the tree, requires what was acknowledged, and gives how many of the
// writes under way have landed.
func killVerify(t *testing.T, dir string, acked *[killWriters]int, at string) (landed int) {
	tree, err := Open(dir, killOptions(dir))
	require.NoError(t, err, at)
	for w := range acked {
		if killCheck(t, tree, w, acked[w]+1) == nil {
			acked[w]++
			landed++
		} else {
			require.NoError(t, killCheck(t, tree, w, acked[w]), at)
		}
	}
	require.NoError(t, tree.Close())
	return landed
}

// TestPanic: a panic on any goroutine of the background ends the process, like a kill.
// See "Panics" in docs/internals/rules.md.
func TestPanic(t *testing.T) {
	dir := t.TempDir()
	tree, err := Open(dir, killOptions(dir))
	require.NoError(t, err)
	acked := [killWriters]int{killSlots, killSlots, killSlots, killSlots}
	for w, n := range acked {
		for i := range n {
			key, value := killStep(w, i+1)
			if value != nil {
				require.NoError(t, tree.Put(key, value))
			}
		}
	}
	require.NoError(t, tree.Compact(t.Context())) // something to scrub, and to move
	require.NoError(t, tree.Close())
	for _, place := range []string{
		"(*Tree).logLoop", "(*Tree).prepareLoop", "(*Tree).flushLoop", "(*Tree).compactLoop", "(*Tree).maintenanceLoop", "(*Tree).scrubLoop", "(*pendingTable).finish",
	} {
		cmd, stderr := killChild(dir, &acked)
		cmd.Env = append(cmd.Env, panicIn+"="+place)
		out, err := cmd.StdoutPipe()
		require.NoError(t, err)
		require.NoError(t, cmd.Start())
		readAcks(t, out, &acked, func(acks int) {
			if acks == 5000 { // it goes on
				require.NoError(t, cmd.Process.Kill())
			}
		})
		require.Error(t, cmd.Wait())
		require.Contains(t, stderr.String(), "panic: hung in", place)
		killVerify(t, dir, &acked, place)
	}
}

// killCheck compares all keys of a writer with its first n writes.
func killCheck(t *testing.T, tree *Tree, w, n int) error {
	for i := max(1, n-killSlots+1); i <= n; i++ {
		key, want := killStep(w, i)
		got, ok, err := tree.Get(key)
		require.NoError(t, err)
		if ok != (want != nil) || !bytes.Equal(got, want) {
			return fmt.Errorf("after %d writes %q holds %.20q (%v), want %.20q", n, key, got, ok, want)
		}
	}
	return nil
}

// killChild gives the command of a child that goes on after what was acknowledged.
func killChild(dir string, acked *[killWriters]int) (cmd *exec.Cmd, stderr *bytes.Buffer) {
	cmd, stderr = exec.Command(os.Args[0]), &bytes.Buffer{}
	from := fmt.Sprintln(acked[0]+1, acked[1]+1, acked[2]+1, acked[3]+1)
	cmd.Env = append(os.Environ(), killDir+"="+dir, killDir+"_FROM="+from)
	cmd.Stderr = stderr
	return cmd, stderr
}

// readAcks notes what the child acknowledges until it ends, and calls each with how many
// there were.
func readAcks(t *testing.T, out io.Reader, acked *[killWriters]int, each func(acks int)) (acks int) {
	lines := bufio.NewReader(out)
	for {
		line, err := lines.ReadString('\n')
		if errors.Is(err, io.EOF) {
			return acks // a write that the end cut short was not said to be acknowledged
		}
		require.NoError(t, err)
		var w, n int
		_, err = fmt.Sscan(line, &w, &n)
		require.NoError(t, err)
		require.Equal(t, acked[w]+1, n)
		acked[w] = n
		acks++
		each(acks)
	}
}

// killOnce starts the child, kills it at a random time, and notes what it
// acknowledged until then.
func killOnce(t *testing.T, dir string, r *rand.Rand, acked *[killWriters]int) int {
	cmd, stderr := killChild(dir, acked)
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	// Some die early, in Open; the others after so many writes.
	enough := 1 + r.IntN(600)
	if r.IntN(4) == 0 {
		enough = 1 << 30
		defer time.AfterFunc(time.Duration(r.IntN(int(60*time.Millisecond))), func() { cmd.Process.Kill() }).Stop()
	}
	acks := readAcks(t, out, acked, func(acks int) {
		if acks == enough {
			require.NoError(t, cmd.Process.Kill())
		}
	})
	require.Error(t, cmd.Wait())
	require.Empty(t, stderr.String())
	return acks
}
