//go:build unix

package main

import (
	"context"
	"io"
	"net/http"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestANodeOutlivesTheReaderOfItsOutput(t *testing.T) {
	for _, reader := range []string{"gone", "stalled"} {
		t.Run(reader, func(t *testing.T) {
			t.Parallel()
			r, w, err := os.Pipe()
			require.NoError(t, err)
			defer r.Close()
			defer w.Close()
			metric := `(?m)^kvstore_log_lines_dropped_total 0$`
			if reader == "gone" {
				r.Close()
				metric = `(?m)^kvstore_log_lines_dropped_total [1-9]`
			} else {
				go w.Write(make([]byte, 4<<20)) // it fills the pipe, and ends when r is closed
			}
			addr, err := freeAddr()
			require.NoError(t, err)
			ctx, cancel := context.WithTimeout(t.Context(), 2*patience)
			defer cancel()
			cmd := exec.CommandContext(ctx, "kvctl", "serve", "--dir", t.TempDir(), "--listen", anyPort, "--http", addr, "--redis", off,
				"--partitions", "16", "--memory-bytes", "16MiB")
			cmd.Stdout, cmd.Stderr = w, w
			require.NoError(t, cmd.Start())
			defer cmd.Process.Kill()

			require.EventuallyWithT(t, func(t *assert.CollectT) {
				answer, err := http.Get("http://" + addr + "/metrics")
				require.NoError(t, err)
				defer answer.Body.Close()
				page, err := io.ReadAll(answer.Body)
				require.NoError(t, err)
				require.Regexp(t, metric, string(page))
			}, patience, 50*time.Millisecond)
			require.NoError(t, cmd.Process.Signal(syscall.SIGTERM))
			require.NoError(t, cmd.Wait())
		})
	}
}
