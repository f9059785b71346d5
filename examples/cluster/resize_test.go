package main

import (
	"os"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
)

func torture(t *testing.T) {
	if !effort.IsTortureRun() {
		t.Skip("takes a while; set KVTEST_SIZE=torture")
	}
}

// requireSuccess waits for the end of the program, which must have printed all this and left nothing.
func (r *program) requireSuccess(t *testing.T, patterns ...string) {
	status := r.exit()
	printed := strings.Join(r.lines, "\n")
	require.Zero(t, status, "%s\n%s", printed, r.errors.String())
	for _, must := range append(patterns, "verify .* 2,000 keys", "lost writes +0 ", "put quorum +[1-9]") {
		require.Regexp(t, must, printed)
	}
	r.requireNoProcess(t)
	requireEmpty(t, r.temp)
}

func TestGrow(t *testing.T) {
	torture(t)
	start(t, "-grow", "-keys", "2000").requireSuccess(t, "plan from epoch", "grow .* 6 nodes", `data back: [1-9].* s after its admission; that is [\d.]+ times the [\d.]+ s of grow`, "shrink .* 3 nodes")
}

func TestAutoscale(t *testing.T) {
	torture(t)
	start(t, "-autoscale", "-keys", "2000").requireSuccess(t, "started n6 .* above", "rise .* 6 nodes", "stopped n4 .* below", "fall .* 3 nodes")
}

// Ctrl-C while nodes are being added leaves nothing behind.
func TestInterruptResize(t *testing.T) {
	effort.SkipInQuickRun(t)
	effort.SkipInRaceRun(t)
	if runtime.GOOS == "windows" {
		t.Skip("needs signals")
	}
	for flag, line := range map[string]string{"-grow": "  plan", "-autoscale": "  started n4"} {
		r := start(t, flag, "-keys", "100")
		r.until(t, line)
		require.NoError(t, r.cmd.Process.Signal(os.Interrupt))
		require.Equal(t, exitInterrupted, r.exit())
		r.requireNoProcess(t)
		requireEmpty(t, r.temp)
	}
}
