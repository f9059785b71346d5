//go:build linux

package main

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
)

func TestMain(m *testing.M) {
	if os.Getenv(nodeVariable) != "" {
		os.Exit(serveCommands())
	}
	os.Exit(m.Run())
}

// small runs a trial with few calls. Its children have ended when it returns.
func small(t *testing.T, trial, dir string, flags ...string) (string, error) {
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	var out strings.Builder
	err := execute(ctx, append([]string{trial, "-dir", dir, "-gets", "100", "-spare", "0"}, flags...), &out)
	return out.String(), err
}

func TestOneResumesItsFill(t *testing.T) {
	dir := t.TempDir()
	out, err := small(t, "one", dir, "-keys", "1000")
	require.NoError(t, err)
	require.Regexp(t, `gets after the kill .* 100 calls, 0 failed`, out)

	out, err = small(t, "one", dir, "-keys", "3000", "-spare", "1e9")
	require.NoError(t, err)
	require.Contains(t, out, "the fill ends at 1000 keys")

	out, err = small(t, "one", dir, "-keys", "3000", "-bulk", "2500")
	require.NoError(t, err)
	require.Contains(t, out, " 3000 keys, 1500 of them put")

	_, err = small(t, "one", dir, "-value", "100")
	require.ErrorContains(t, err, "name another directory")

	require.NoError(t, os.RemoveAll(filepath.Join(dir, "n1")))
	_, err = small(t, "one", dir, "-keys", "3000")
	require.ErrorContains(t, err, "not found", "the gets notice lost keys")
}

func TestClusters(t *testing.T) {
	if os.Getenv("KVTEST_SIZE") != "torture" {
		t.Skip("waits for real nodes to be found dead; set KVTEST_SIZE=torture")
	}
	kvctl := filepath.Join(t.TempDir(), "kvctl")
	built, err := exec.CommandContext(t.Context(), "go", "build", "-C", "../../cmd/kvctl", "-o", kvctl, ".").CombinedOutput()
	require.NoError(t, err, "%s", built)

	out, err := small(t, "heavy", t.TempDir(), "-keys", "1000", "-rate", "100", "-idle", "100ms", "-outage", "1s", "-kvctl", kvctl)
	require.NoError(t, err, out)
	require.Contains(t, out, "all 250 keys equal the cluster's")

	out, err = small(t, "many", t.TempDir(), "-keys", "1000", "-nodes", "4", "-idle", "100ms", "-kvctl", kvctl)
	require.NoError(t, err)
	require.Contains(t, out, "a scan finds all 1000")
}

func TestCheckedLoadNoticesWrongAnswers(t *testing.T) {
	ctx := t.Context()
	db, err := kvstore.Open(t.TempDir(), nil)
	require.NoError(t, err)
	defer db.Close()
	l := newCheckedLoad(&run{keys: minCheckedKeys, value: minCheckedValueBytes})
	require.ErrorIs(t, l.get(ctx, db, 0), errWrongAnswer, "the key is missing")

	require.NoError(t, l.put(ctx, db, 0, 2))
	require.NoError(t, l.get(ctx, db, 0))
	current, err := digestStore(ctx, db, 1)
	require.NoError(t, err)

	require.NoError(t, putKeys(ctx, db, 0, 1, l.valueBytes))
	require.ErrorIs(t, l.get(ctx, db, 0), errWrongAnswer, "the value is outdated")
	outdated, err := digestStore(ctx, db, 1)
	require.NoError(t, err)
	require.NotEqual(t, current, outdated)
}
