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
	text := func(pems [][]byte) (string, error) { return string(pems[0]), nil }
	current, err := renewing(slog.New(slog.DiscardHandler), "setting", text, "file.pem")
	require.NoError(t, err)

	t.Chdir(t.TempDir())
	require.NoError(t, os.WriteFile("file.pem", []byte("foreign"), 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(first, "file.pem"), []byte("renewed"), 0o600))
	require.Equal(t, "renewed", current())
}
