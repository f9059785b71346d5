//go:build linux

package main

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

func TestThinTrials(t *testing.T) {
	dir := t.TempDir()
	inBubble := func(_ context.Context, trial trialFunc) (err error) {
		synctest.Test(t, func(t *testing.T) { err = trial(t.Context()) })
		return err
	}
	try := func(args ...string) (string, error) {
		var out strings.Builder
		// The disk is so slow that a transfer of this small image lasts for several polls.
		args = append(args, "-dir", dir, "-memory", "64", "-disk-mb", "20", "-patience", "5m")
		err := executeThin(t.Context(), args, &out, inBubble)
		return out.String(), err
	}

	_, err := try("one")
	require.ErrorContains(t, err, "run thin fill first")
	for _, trial := range []struct{ args, want string }{
		{"fill -keys 1e4", `0\.1 GB in \d+ tables, up to 1 runs`},
		{"overwrite -gb 0.02", `to 0\.02 GB .* write amplification \d`},
		{"join -rate 8", `join .* 0\.0[5-9] GB at .* 0 failed`},
		{"rebuild", `rebuild .* the receiver has 0\.1 GB`},
		{"badbit", `repair .* [1-9]\d* records received`},
		// The trials before this one must have left the image intact.
		{"one -gets 500", `further gets .* 500 calls, 0 failed`},
	} {
		out, err := try(strings.Fields(trial.args)...)
		require.NoError(t, err, trial.args)
		require.Regexp(t, trial.want, out)
	}
	_, err = try("fill")
	require.ErrorContains(t, err, "already has data")
}
