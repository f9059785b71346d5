//go:build linux

package launch

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestProgramIsRebuiltOnlyAfterAChange(t *testing.T) {
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	dir := t.TempDir()
	source := filepath.Join(dir, "program")
	for _, step := range []struct {
		text, commit string
		wantBuild    bool
	}{
		{"one", "a", true},
		{"one", "a", false},
		{"one", "b", true},
		{"two", "a", true},
		{"one", "a", false},
	} {
		require.NoError(t, os.WriteFile(source, []byte("#!/bin/sh\nprintf "+step.text), 0o700))
		built := false
		program := cachedProgram(t, programKey(t, dir, []string{step.commit}), func() string {
			built = true
			return source
		})
		require.Equal(t, step.wantBuild, built, step)
		output, err := exec.Command(program).Output()
		require.NoError(t, err)
		require.Equal(t, step.text, string(output))
	}
}
