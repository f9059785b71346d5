package main

import (
	"bufio"
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/wording"
)

// An outcome is what a program does with its variables: it starts, warns or refuses. In an expectation, text is a part
// of the message, with variables in place of flags.
type outcome struct{ kind, text string }

var starts = outcome{kind: "starts"}

func warns(text string) outcome   { return outcome{"warns", text} }
func refuses(text string) outcome { return outcome{"refuses", text} }

const keyVariable = "CLUSTER_KEY=0123456789abcdef "

// sameOutcomes lists variables that 'kvctl serve' and a service treat alike.
var sameOutcomes = map[string]outcome{
	"ZONE=a":                            starts,
	"SECOND_TOKEN= SECOND_CLUSTER_KEY=": starts,
	"ARCHIVE_UNENCRYPTED=false":         starts,
	"TOKEN= TOKEN_FILE=secret":          starts,
	keyVariable + "ADMIN_TOKEN=a":       starts,

	"CLUSTER_KEY=":       warns("KVSTORE_CLUSTER_KEY is given, but empty"),
	"TOKEN=":             warns("KVSTORE_TOKEN is given, but empty"),
	"ADMIN_TOKEN_FILE=":  warns("KVSTORE_ADMIN_TOKEN_FILE is given, but empty"),
	"TLS_CERT= TLS_KEY=": warns("KVSTORE_TLS_CERT is given, but empty"),
	"TLS_CA=":            warns("KVSTORE_TLS_CA is given, but empty"),
	"CLIENT_CA=":         warns("KVSTORE_CLIENT_CA is given, but empty"),
	"GRANTS=":            warns("KVSTORE_GRANTS is given, but empty"),
	"ARCHIVE=":           warns("KVSTORE_ARCHIVE is given, but empty"),
	"ARCHIVE_KEY=k":      warns("given without KVSTORE_ARCHIVE"),
	"ADMIN_TOKEN=a":      warns("an admin token alone does not protect the data"),
	"TOKEN_FILE=lines":   warns("KVSTORE_TOKEN has several lines"),
	"HINT_BYTES=0":       warns("KVSTORE_HINT_BYTES is 0, which means the default"),
	"REPLACE_AFTER=1m":   warns("KVSTORE_REPLACE_AFTER is ignored without KVSTORE_OWNERS"),
	"COLD_DIR=cold COLD_BOTTOM=true COLD_AFTER=1h":                      warns("KVSTORE_COLD_AFTER is ignored"),
	"TLS_CA=tls.crt TLS_CERT=tls.crt TLS_KEY=tls.key CLIENT_CA=tls.crt": warns("KVSTORE_CLIENT_CA has the same CAs as KVSTORE_TLS_CA"),

	"RESTORE_FROM=file://DIR/backup":                  starts,
	"RESTORE_FROM=backup":                             starts,
	"RESTORE_FROM=file://DIR/backup IF_ARCHIVED=true": refuses("are for an archive, not for backups"),

	"SECOND_CLUSTER_KEY=0123456789abcdef":                            refuses("KVSTORE_SECOND_CLUSTER_KEY needs KVSTORE_CLUSTER_KEY"),
	keyVariable + "SECOND_CLUSTER_KEY=short":                         refuses("KVSTORE_SECOND_CLUSTER_KEY has 5 bytes"),
	keyVariable + "SECOND_CLUSTER_KEY_FILE=secret TOKEN_FILE=secret": refuses("is the KVSTORE_SECOND_CLUSTER_KEY"),
	keyVariable + "SECOND_CLUSTER_KEY=${NEW_KEY_OF_CLUSTER}":         refuses("only a placeholder"),
}

// intendedDifferences lists the variables that they treat differently, with the reason.
var intendedDifferences = map[string]struct{ kvctl, service outcome }{
	// One of them has always started with these, so it only warns.
	keyVariable + "TOKEN=t OWNERS=3":      {warns("KVSTORE_SEEDS is not set"), refuses("KVSTORE_SEEDS is not set")},
	"OWNERS=3 DRAIN=600ms STOP_WITHIN=1s": {refuses("too little for a handover"), warns("too little for a handover")},
	"ARCHIVE_KEEP=1h":                     {refuses("need KVSTORE_ARCHIVE"), warns("given without KVSTORE_ARCHIVE")},
	// A cluster may have been formed with kvctl's reading of a number.
	"MAX_CALLS=0100": {warns("is read as 64"), starts},
	"MAX_CALLS=0x10": {warns("is read as 16"), refuses("not a whole number")},
	// A service limits every stop, and kvctl only a handover.
	"STOP_WITHIN=1m": {warns("KVSTORE_STOP_WITHIN is ignored"), starts},
	"DRAIN=1m":       {starts, refuses("leaves no time to stop")},
	// Only a service has these.
	"METRICS_TOKEN=m":        {warns("KVSTORE_METRICS_TOKEN is ignored"), starts},
	"ADMIN_HTTP=127.0.0.1:0": {warns("KVSTORE_ADMIN_HTTP is ignored"), starts},
	// Only kvctl has these.
	"HTTP=off":            {starts, refuses("is not an address")},
	"REDIS=127.0.0.1:0":   {starts, warns("KVSTORE_REDIS is ignored")},
	"MAX_CONNECTIONS=9":   {starts, warns("KVSTORE_MAX_CONNECTIONS is ignored")},
	"CONFIG=node.yaml":    {starts, refuses("only kvctl reads")},
	"GRANTS=grants":       {starts, refuses("only kvctl reads")},
	"REDIS_ADVERTISE=a:1": {warns("since KVSTORE_REDIS is off"), warns("only 'kvctl serve' reads it")},
}

func TestKvctlAndServiceTreatVariablesAlike(t *testing.T) {
	files := writeFilesForVariables(t)
	check := func(variables string, kvctl, service outcome) {
		t.Run(variables, func(t *testing.T) {
			variables = strings.ReplaceAll(variables, "//DIR", "//"+files)
			got := outcomeOf(t, files, variables, "kvctl", "serve")
			got.text = wording.FlagsToVariables(got.text)
			require.Equal(t, kvctl.kind, got.kind, "kvctl: %s", got.text)
			require.Contains(t, got.text, kvctl.text, "kvctl")

			got = outcomeOf(t, files, variables, "kvstore-service")
			require.Equal(t, service.kind, got.kind, "the service: %s", got.text)
			require.Contains(t, got.text, service.text, "the service")
			require.NotRegexp(t, ` --[a-z]`, got.text, "the service names a flag")
		})
	}
	for variables, both := range sameOutcomes {
		check(variables, both, both)
	}
	for variables, each := range intendedDifferences {
		check(variables, each.kvctl, each.service)
	}
}

// writeFilesForVariables returns a directory with the files that the variables name.
func writeFilesForVariables(t *testing.T) (dir string) {
	dir = t.TempDir()
	files := map[string]string{"secret": "fedcba9876543210", "lines": "old\nnew\n", "grants": "[]", "node.yaml": "zone: a"}
	files["tls.crt"], files["tls.key"] = certificateForPods(t, []*pod{{listen: anyPort, http: anyPort}})
	for name, content := range files {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600))
	}
	db, err := kvstore.Open(t.TempDir(), &kvstore.Options{Partitions: 16, MemoryBytes: 16 << 20})
	require.NoError(t, err)
	defer db.Close()
	require.NoError(t, db.Backup(t.Context(), filepath.Join(dir, "backup")))
	return dir
}

// outcomeOf runs a program until it is ready or ends, and reads its log.
func outcomeOf(t *testing.T, dir, variables string, command ...string) outcome {
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	cmd := exec.CommandContext(ctx, command[0], command[1:]...)
	cmd.Dir = dir
	cmd.Env = []string{"KVSTORE_DIR=" + t.TempDir()}
	for _, v := range strings.Fields("LISTEN=127.0.0.1:0 HTTP=127.0.0.1:0 REDIS=off PARTITIONS=16 MEMORY_BYTES=32MiB " + variables) {
		cmd.Env = append(cmd.Env, variablePrefix+v)
	}
	log, err := cmd.StderrPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	defer cmd.Wait()
	defer cmd.Process.Kill()
	var all, warnings string
	for lines := bufio.NewScanner(log); lines.Scan(); {
		line := lines.Text()
		all += line + "\n"
		if aboutSettings.MatchString(line) {
			warnings += line + "\n"
		}
		switch {
		case !isReady.MatchString(line):
		case warnings != "":
			return warns(warnings)
		default:
			return starts
		}
	}
	require.NoError(t, ctx.Err(), all)
	return refuses(all)
}

var (
	aboutSettings = regexp.MustCompile(`WARN.*(--[a-z]|KVSTORE_)`)
	isReady       = regexp.MustCompile(`INFO msg=ready\b`)
)
