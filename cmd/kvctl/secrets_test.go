package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/text/encoding/unicode"

	"example.com/kvstore"
	"example.com/kvstore/internal/settings"
)

const secretText = "0123456789abcdef0123456789abcdef"

// saveAsPowerShell writes a line as the operator ">" of Windows PowerShell does, and returns the file's name.
func saveAsPowerShell(t *testing.T, line string) string {
	text, err := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(line + "\r\n")
	require.NoError(t, err)
	file := filepath.Join(t.TempDir(), "secret")
	require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
	return file
}

func runKvctlWithEnv(t *testing.T, code int, variables []string, args ...string) string {
	t.Helper()
	cmd := exec.Command("kvctl", args...)
	cmd.Env = append(os.Environ(), variables...)
	text, err := cmd.CombinedOutput()
	require.Equal(t, code, cmd.ProcessState.ExitCode(), "%v: %s", err, text)
	return string(text)
}

func TestEverySecretOfANodeWarnsOfUTF16(t *testing.T) {
	t.Parallel()
	file := saveAsPowerShell(t, secretText)
	for _, flag := range settings.ServeFlags {
		if strings.HasSuffix(flag, "-file") {
			// The node stops at the missing --dir.
			text := runKvctlWithEnv(t, exitInvalid, []string{settings.EnvVarForFlag(flag) + "=" + file}, "serve")
			require.Regexp(t, "(?s)WARN[^\n]*--"+flag+" is in UTF-16.*kvctl: .*UTF-16", text)
			require.NotContains(t, text, secretText)
		}
	}
}

func TestTokenInUTF16(t *testing.T) {
	t.Parallel()
	file := saveAsPowerShell(t, secretText)
	db := openNodeWith(t, kvstore.Options{ClientToken: secretText})
	text := runTransfer(t, db, exitDenied, "get", "a", "--token-file", file, "-o", "json")
	require.Regexp(t, `^\{"note":"warning: --token-file is in UTF-16.*\n.*"error":.*UTF-16.*\n$`, text)

	raw, err := settings.ReadSecretFile(file)
	require.NoError(t, err)
	db = openNodeWith(t, kvstore.Options{ClientToken: raw})
	text = runKvctlWithEnv(t, exitNotFound, []string{"KVSTORE_TOKEN_FILE=" + file}, "get", "a", "--addr", db.Addr(), "--timeout", "1m")
	require.Equal(t, 1, strings.Count(text, "UTF-16"), text)
}

func TestArchiveKeyInUTF16(t *testing.T) {
	t.Parallel()
	file := saveAsPowerShell(t, secretText)
	raw, err := settings.ReadSecretFile(file)
	require.NoError(t, err)
	dir := t.TempDir()
	db := openNodeWith(t, kvstore.Options{Archive: &kvstore.Archive{Bucket: kvstore.DirBucket(dir), Keys: [][]byte{[]byte(raw)}}})
	require.Eventually(t, func() bool {
		s, err := db.Status(t.Context())
		return err == nil && !s.Archive.RestorableUntil.IsZero()
	}, patience, 50*time.Millisecond)
	require.NoError(t, db.Close())

	url := "file://" + dir
	require.Contains(t, runKvctlWithEnv(t, 0, nil, "check", url, "--archive-key-file", file), "--archive-key-file is in UTF-16")
	require.Regexp(t, "this key's text in UTF-16; .* CRLF", runKvctlWithEnv(t, exitCannotOpen, nil, "check", url, "--archive-key", secretText))
	require.NotContains(t, runKvctlWithEnv(t, exitCannotOpen, nil, "check", url, "--archive-key", secretText+"0"), "UTF-16")
}

func TestEverySecretOfANodeRefusesAPlaceholder(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "secret")
	require.NoError(t, os.WriteFile(file, []byte("$(SECRET)\n"), 0o600))
	config := filepath.Join(t.TempDir(), "node.yaml")
	for _, fileFlag := range settings.ServeFlags {
		flag, isSecret := strings.CutSuffix(fileFlag, "-file")
		if !isSecret {
			continue
		}
		refusal := "only a placeholder.* --" + fileFlag
		require.NoError(t, os.WriteFile(config, []byte(flag+": $(SECRET)"), 0o600))
		require.Regexp(t, refusal, runKvctlWithEnv(t, exitInvalid, nil, "serve", "--config", config))
		require.Regexp(t, refusal, runKvctlWithEnv(t, exitInvalid, nil, "serve", "--"+flag, "$(SECRET)"))
		require.Regexp(t, refusal, runKvctlWithEnv(t, exitInvalid, []string{settings.EnvVarForFlag(flag) + "=$(SECRET)"}, "serve"))
		// The node stops only at the missing --dir.
		require.Regexp(t, "(?s)WARN[^\n]*--"+fileFlag+" holds only a placeholder.*with --dir",
			runKvctlWithEnv(t, exitInvalid, nil, "serve", "--"+fileFlag, file))
	}
}

func TestPlaceholderInUseWorksFromAFile(t *testing.T) {
	t.Parallel()
	db := openNodeWith(t, kvstore.Options{ClientToken: "${TOKEN}"})
	require.Contains(t, runTransfer(t, db, exitInvalid, "get", "a", "--token", "${TOKEN}"), "--token-file")
	file := filepath.Join(t.TempDir(), "secret")
	require.NoError(t, os.WriteFile(file, []byte("${TOKEN}\n"), 0o600))
	require.Contains(t, runTransfer(t, db, exitNotFound, "get", "a", "--token-file", file), "holds only a placeholder")
}

func TestGrantsRefuseAPlaceholder(t *testing.T) {
	_, err := parseGrants([]byte("- name: shop\n  tokens:\n  - hush\n  - ${TOKEN}\n...\n"), nil)
	require.ErrorContains(t, err, "line 4: tokens: the token is only a placeholder")
}
