package kvstore

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/settings"
)

// writeUTF16Secret returns the name and the content of a file as Windows PowerShell writes it.
func writeUTF16Secret(t *testing.T) (file, content string) {
	content = "\xff\xfe" + strings.Repeat("k\x00", 32) + "\r\x00\n\x00"
	file = filepath.Join(t.TempDir(), "secret")
	require.NoError(t, os.WriteFile(file, []byte(content), 0o600))
	return file, content
}

func TestFromEnvWarnsOfEverySecretInUTF16(t *testing.T) {
	file, _ := writeUTF16Secret(t)
	for _, flag := range settings.ServeFlags {
		if !strings.HasSuffix(flag, "-file") {
			continue
		}
		t.Run(flag, func(t *testing.T) {
			t.Setenv(settings.EnvVarForFlag(flag), file)
			var o Options
			_, err := o.FromEnv()
			require.NoError(t, err)
			require.Contains(t, o.ignoredEnvVarWarnings()[0], settings.EnvVarForFlag(flag)+" is in UTF-16")
		})
	}
}

func TestErrorsNameTheEncodingOfASecret(t *testing.T) {
	file, content := writeUTF16Secret(t)
	t.Setenv("KVSTORE_CLUSTER_KEY_FILE", file)
	var o Options
	_, err := o.FromEnv()
	require.NoError(t, err)
	require.Equal(t, content, string(o.ClusterKey))
	_, err = Open("", &o)
	require.ErrorIs(t, err, ErrInvalid)
	require.ErrorContains(t, err, "UTF-16")

	o.Listen = "127.0.0.1:0"
	seed, err := Open("", &Options{Listen: o.Listen, ClusterKey: []byte(strings.Repeat("k", 32))})
	require.NoError(t, err)
	defer seed.Close()
	o.Seeds = []string{seed.Addr()}
	db, err := Open("", &o)
	require.NoError(t, err)
	defer db.Close()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	err = db.Ready(ctx)
	require.ErrorIs(t, err, ErrNotReady)
	require.ErrorContains(t, err, "UTF-16")
}

func TestSecretInUTF16IsOnlyLogged(t *testing.T) {
	file, _ := writeUTF16Secret(t)
	t.Setenv("KVSTORE_CLUSTER_KEY_FILE", file)
	var log strings.Builder
	o := Options{Listen: "127.0.0.1:0", Logger: slog.New(slog.NewTextHandler(&log, nil))}
	_, err := o.FromEnv()
	require.NoError(t, err)
	db, err := Open("", &o)
	require.NoError(t, err)
	defer db.Close()
	require.NoError(t, db.Ready(t.Context()))
	s, err := db.Status(t.Context())
	require.NoError(t, err)
	for _, p := range s.Problems {
		require.NotContains(t, p.Advice, "UTF-16")
	}
	require.NoError(t, db.Close())
	require.Regexp(t, "WARN.*UTF-16", log.String())
}
