package settings

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRenewalOutlastsChdir(t *testing.T) {
	first := t.TempDir()
	t.Chdir(first)
	require.NoError(t, os.WriteFile("file.pem", []byte("old"), 0o600))
	text := func(_ []string, pems [][]byte) (string, error) { return string(pems[0]), nil }
	current, err := newPEMReloader(slog.New(slog.DiscardHandler), nil, "setting", text, "file.pem")
	require.NoError(t, err)

	t.Chdir(t.TempDir())
	require.NoError(t, os.WriteFile("file.pem", []byte("foreign"), 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(first, "file.pem"), []byte("renewed"), 0o600))
	require.Equal(t, "renewed", current())
}

func TestAFileThatCannotBeUsedIsDoubtedWhileThatLasts(t *testing.T) {
	file := filepath.Join(t.TempDir(), "file.pem")
	require.NoError(t, os.WriteFile(file, []byte("old"), 0o600))
	text := func(_ []string, pems [][]byte) (string, error) { return string(pems[0]), nil }
	var doubts Warnings
	_, err := newPEMReloader(slog.New(slog.DiscardHandler), &doubts, "setting", text, file)
	require.NoError(t, err)
	require.Empty(t, doubts.All())

	require.NoError(t, os.Remove(file))
	require.Regexp(t, "setting: .* would not start again: .*file.pem", doubts.All())
	require.NoError(t, os.WriteFile(file, []byte("renewed"), 0o600))
	require.Empty(t, doubts.All())
}
