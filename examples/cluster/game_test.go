package main

import (
	"io"
	"net/http"
	"os"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
)

// play starts a play, and makes these moves. play.test.js presses all buttons in a browser.
func play(t *testing.T, moves ...string) (r *program, addr string) {
	if runtime.GOOS != "linux" && runtime.GOOS != "darwin" {
		t.Skip("needs signals")
	}
	r = start(t, "-play", "-keys", "100")
	r.until(t, "  Open the console")
	addr = strings.TrimSuffix(strings.TrimPrefix(r.lines[0], "Console: http://"), "/console/")
	for _, m := range moves {
		status, answer := post(t, addr+"/play/nodes/"+m)
		require.Equal(t, http.StatusOK, status, answer)
	}
	return r, addr
}

// post sends a POST without a body to a host and path. The program's own deadline bounds the wait.
func post(t *testing.T, to string) (status int, answer string) {
	t.Helper()
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	res, err := client.Post("http://"+to, "", nil)
	require.NoError(t, err)
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	require.NoError(t, err)
	return res.StatusCode, string(body)
}

// Ctrl-C checks all keys, although the player has left no node that answers.
func TestPlayEndsWithVerdict(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	r, addr := play(t, "n1/freeze", "n2/cut", "n3/kill")
	status, answer := post(t, addr+"/play/nodes/n3/thaw")
	require.Equal(t, http.StatusConflict, status)
	require.Contains(t, answer, "while n3 is killed")
	require.NoError(t, r.cmd.Process.Signal(os.Interrupt))
	status = r.exit()
	printed := strings.Join(r.lines, "\n")
	require.Zero(t, status, "%s\n%s", printed, r.errors.String())
	require.Regexp(t, `(?s)verify [^\n]* 100 keys.*\nVerdict: PASSED`, printed)
	r.requireNoProcess(t)
	requireEmpty(t, r.temp)
}

func TestFrozenNodeEndsWithKilledParent(t *testing.T) {
	r, addr := play(t, "n1/freeze", "n2/empty")
	status, answer := post(t, addr+"/play/nodes/n3/empty")
	require.Equal(t, http.StatusConflict, status, "a second disk is more than is promised")
	require.Contains(t, answer, "First let n2 run")
	require.NoError(t, r.cmd.Process.Kill())
	require.NotZero(t, r.exit())
	r.requireNoProcess(t)
}
