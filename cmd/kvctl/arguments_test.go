package main

import (
	"os/exec"
	"slices"
	"strings"
	"testing"
	"unicode"

	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
)

// TestEveryFlagGivenTwice makes the author of a new flag decide what a second value means.
func TestEveryFlagGivenTwice(t *testing.T) {
	const selector, setting, list = "selector", "setting", "list"
	version := func(n uint64) string {
		text, err := kvstore.NewVersion(n).MarshalText()
		require.NoError(t, err)
		return string(text)
	}
	type row struct{ kind, first, second, flags string }
	table := []row{
		{selector, "a", "b", "prefix group group-prefix key node file from cluster-id key-field value-field expiry-field keys-from check/dir"},
		{selector, "1h", "2h", "at before since until"},
		{selector, version(1), version(2), "if-version replaces"},
		{list, "a=1", "b=2", "add remove weight zone data-center ttl-prefix"},
		{setting, "a", "b", "addr differences after after-group cursor restore/dir cold-dir node-id cluster delimiter token admin-token archive-key " +
			"second-archive-key tls-ca tls-cert tls-key redis-user redis-password redis-tls-ca redis-tls-cert redis-tls-key"},
		{setting, "go.mod", ".gitignore", "token-file admin-token-file archive-key-file second-archive-key-file redis-password-file"},
		{setting, "1", "2", "limit keep replicas held-exit-code callers keys value-bytes max-key-bytes max-value-bytes"},
		{setting, "1s", "2s", "ttl timeout max-age duration"},
		{setting, "one", "all", "level"},
		{setting, "csv", "tsv", "format"},
		{setting, "json", "table", "output"},
		{setting, "utf-8", "latin1", "charset"},
	}
	for _, cmd := range rootCommand(&output{}).Commands() {
		cmd.Flags().VisitAll(func(f *pflag.Flag) {
			name := cmd.Name() + "/" + f.Name
			if cmd.Name() == "serve" || f.Value.Type() == "bool" {
				_, isSelector := f.Value.(*selectorValue)
				require.False(t, isSelector, name)
				return
			}
			i := slices.IndexFunc(table, func(r row) bool {
				return slices.ContainsFunc(strings.Fields(r.flags), func(s string) bool { return s == f.Name || s == name })
			})
			require.GreaterOrEqual(t, i, 0, "add %s to the table", name)
			r := table[i]
			require.NoError(t, cmd.ParseFlags([]string{"--" + f.Name, r.first, "--" + f.Name, r.first}), name)
			err := cmd.ParseFlags([]string{"--" + f.Name, r.second})
			if r.kind == selector {
				require.ErrorIs(t, err, errSecondSelector, name)
				return
			}
			require.NoError(t, err, name)
			if value := f.Value.String(); value != "" {
				require.Contains(t, value, r.second, name)
				require.Equal(t, r.kind == list, strings.Contains(value, r.first), name)
			}
		})
	}
}

// runLastLine runs the command with which a dry run has ended.
func runLastLine(t *testing.T, text string, env ...string) string {
	t.Helper()
	if _, err := exec.LookPath("bash"); err != nil {
		t.Skip("bash is not installed")
	}
	lines := strings.Split(strings.TrimSpace(text), "\n")
	last := lines[len(lines)-1]
	require.Regexp(t, "^kvctl ", last)
	require.False(t, strings.ContainsFunc(last, unicode.IsControl))
	sh := exec.Command("bash", "-c", last)
	sh.Dir = t.TempDir()
	sh.Env = append(sh.Environ(), env...)
	said, err := sh.CombinedOutput()
	require.NoError(t, err, "%s: %s", last, said)
	return string(said)
}

func TestADryRunEndsWithItsCommand(t *testing.T) {
	t.Parallel()
	db := listeningNode(t, kvstore.LastWriterWins)
	prefixes := []string{"a b", `a'"$HOME\`, "a*;`echo`!", "a\xfe\x1b7'\n", "--dry-run", "~", "ü"}
	for _, key := range append(prefixes, "a") {
		_, err := db.Put(t.Context(), key+"/1", nil)
		require.NoError(t, err)
	}
	for _, prefix := range prefixes {
		require.Contains(t, runLastLine(t, runTransfer(t, db, 0, "del", "--dry-run", "--prefix", prefix)), "1 deleted")
	}
	require.Equal(t, "a/1\n", runTransfer(t, db, 0, "scan", "--keys-only"))
}
