package main

import (
	"encoding/gob"
	"net/http"
	"os"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
)

func torture(t *testing.T) {
	if os.Getenv("KVSTORE_TORTURE") == "" {
		t.Skip("takes a while; set KVSTORE_TORTURE=1")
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
	start(t, "-grow", "-keys", "2000").requireSuccess(t, "plan from epoch", "grow .* 6 nodes", "data back: [1-9]", "shrink .* 3 nodes")
}

func TestAutoscale(t *testing.T) {
	torture(t)
	start(t, "-autoscale", "-keys", "2000").requireSuccess(t, "started n6 .* above", "rise .* 6 nodes", "stopped n4 .* below", "fall .* 3 nodes")
}

// Ctrl-C while nodes are being added leaves nothing behind.
func TestInterruptResize(t *testing.T) {
	if runtime.GOOS == "windows" || testing.Short() {
		t.Skip("takes seconds, and needs signals")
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

func TestVerifyNoticesLoss(t *testing.T) {
	tr := tourOf(t, service(t, taking(gob.NewDecoder, func(w http.ResponseWriter, _ *http.Request, pairs []pair) error {
		pairs[0].Value, pairs[1].Value = []byte("the value of "+pairs[0].Key), []byte("other bytes")
		return gob.NewEncoder(w).Encode(pairs)
	})))
	tr.files = smallKeys(4)
	_, err := tr.storeKeys(t.Context())
	require.NoError(t, err)
	_, err = tr.verifyKeys(t.Context())
	require.NoError(t, err)
	require.EqualValues(t, 1, tr.score.wrong.Load())
	require.EqualValues(t, 2, tr.score.lost.Load())
}

func TestOnlyRetryableErrorsAreRetried(t *testing.T) {
	for status, clean := range map[int]bool{http.StatusServiceUnavailable: true, http.StatusInternalServerError: false, http.StatusGone: false} {
		var failed atomic.Bool
		tr := tourOf(t, service(t, func(w http.ResponseWriter, _ *http.Request) {
			if !failed.Swap(true) {
				w.WriteHeader(status)
			}
		}))
		tr.client.insists = true
		tr.put(t.Context(), &tr.files.entries[0], 0)
		require.Equal(t, clean, tr.score.clean())
	}
}
