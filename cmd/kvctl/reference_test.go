package main

import (
	"cmp"
	"crypto/x509"
	"flag"
	"fmt"
	"net/http/httptest"
	"os"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/admin"
	"example.com/kvstore/contrib/resp"
	"example.com/kvstore/gateway"
	"example.com/kvstore/internal/settings"
)

var rewrite = flag.Bool("rewrite", false, "write the generated tables of the manual anew")

const manual = "../../docs/"

func readPage(t *testing.T, name string) string {
	text, err := os.ReadFile(manual + name)
	require.NoError(t, err)
	return strings.ReplaceAll(string(text), "\r\n", "\n")
}

// requireTable wants these rows in the table of the page that has this header. With -rewrite it puts them there.
func requireTable(t *testing.T, name, header, rows string) {
	page := readPage(t, name)
	table := regexp.MustCompile(regexp.QuoteMeta(header) + `\n\|[-|]+\n((?:\|.*\n)*)`).FindStringSubmatchIndex(page)
	require.NotNil(t, table, "docs/%s has no table %s", name, header)
	begin, end := table[2], table[3]
	if *rewrite {
		require.NoError(t, os.WriteFile(manual+name, []byte(page[:begin]+rows+page[end:]), 0o644))
		return
	}
	require.Equal(t, rows, page[begin:end], "docs/%s is out of date; run: go test -C cmd/kvctl -run Page . -rewrite", name)
}

// nestedOptions are the options that cannot be told from the names of their flags.
var nestedOptions = map[string]string{
	"archive":             "Archive.Bucket",
	"archive-keep":        "Archive.Keep",
	"archive-every":       "Archive.Every",
	"archive-key":         "Archive.Keys[0]",
	"second-archive-key":  "Archive.Keys[1]",
	"archive-unencrypted": "Archive.Unencrypted",
	"restore-from":        "RestoreFrom.Bucket",
	"at":                  "RestoreFrom.At",
	"if-archived":         "RestoreFrom.IfArchived",
	"allow-partial":       "RestoreFrom.AllowPartial",
	"cluster-id":          "RestoreFrom.ClusterID",
	"tls-ca":              "TLS",
	"tls-key":             "TLS",
}

// optionOf gives the field of kvstore.Options that a flag sets, as the page writes it, or "" if there is none.
func optionOf(f *pflag.Flag) string {
	if option := nestedOptions[f.Name]; option != "" {
		return "`" + option + "`"
	}
	for field := range reflect.TypeFor[kvstore.Options]().Fields() {
		if field.IsExported() && settings.MatchesFlagName(field.Name, f.Name) {
			return "`" + field.Name + "`"
		}
	}
	return ""
}

// defaultOf gives what the help says about a flag's default. Most flags are zero, so that the library applies its own.
func defaultOf(f *pflag.Flag) string {
	if m := regexp.MustCompile(`\(default (.*)\)|(\S+) \(the default\)`).FindStringSubmatch(f.Usage); m != nil {
		return cmp.Or(m[1], m[2])
	}
	switch f.DefValue {
	case "false":
		return "off"
	case "", "[]", "0", "0s":
		return "none"
	}
	return strings.ToLower(f.DefValue)
}

// TestSettingsPage generates the first four columns from the flags. The last column is written on the page, and begins as the flag's help.
func TestSettingsPage(t *testing.T) {
	page := readPage(t, "settings.md")
	flags := new(config).flags()
	var rows strings.Builder
	flags.VisitAll(func(f *pflag.Flag) {
		if strings.HasSuffix(f.Name, "-file") {
			return // the row of the secret stands for both
		}
		names := fmt.Sprintf("`--%s` | `%s`", f.Name, envVariableOf(f))
		if flags.Lookup(f.Name+"-file") != nil {
			names = fmt.Sprintf("`--%s[-file]` | `%s[_FILE]`", f.Name, envVariableOf(f))
		}
		_, meaning := pflag.UnquoteUsage(f)
		if row := regexp.MustCompile(regexp.QuoteMeta(names) + ` \|[^|]*\| (.*) \|\n`).FindStringSubmatch(page); row != nil {
			meaning = row[1]
		}
		fmt.Fprintf(&rows, "| %s | %s | %s | %s |\n", optionOf(f), names, defaultOf(f), meaning)
	})
	requireTable(t, "settings.md", "| option | flag | variable | default | meaning |", rows.String())

	page = readPage(t, "settings.md")
	for field := range reflect.TypeFor[kvstore.Options]().Fields() {
		if field.IsExported() {
			require.True(t, regexp.MustCompile("(?m)^\\| `"+field.Name+"[`.]").MatchString(page), "docs/settings.md has no row for %s", field.Name)
		}
	}
}

// documentedMetricType returns the type that the page's introduction tells readers to infer from a name.
func documentedMetricType(name string) string {
	switch {
	case name == "kvstore_call_duration_seconds":
		return "histogram"
	case strings.HasSuffix(name, "_total"):
		return "counter"
	}
	return "gauge"
}

// TestMetricsPage generates the tables from what /metrics says about itself.
func TestMetricsPage(t *testing.T) {
	db, err := kvstore.Open("", nil)
	require.NoError(t, err)
	defer db.Close()
	require.Eventually(t, func() bool { return db.Metrics().Limits != nil }, patience, 20*time.Millisecond)
	web, err := gateway.Listen("127.0.0.1:0", db, nil)
	require.NoError(t, err)
	defer web.Close()
	redis, err := resp.Listen("127.0.0.1:0", db, nil)
	require.NoError(t, err)
	defer redis.Close()
	s := &server{config: new(config)}
	s.http.Store(web)
	s.redis.Store(redis)

	rowsOf := func(process func() []admin.Metric) string {
		answer := httptest.NewRecorder()
		admin.Handler(db, &admin.Options{Authenticated: true, Metrics: process}).ServeHTTP(answer, httptest.NewRequest("GET", "/metrics", nil))
		var rows strings.Builder
		for _, m := range regexp.MustCompile(`# HELP (\w+) (.+)\n# TYPE \w+ (\w+)`).FindAllStringSubmatch(answer.Body.String(), -1) {
			name, help, kind := m[1], m[2], m[3]
			require.Equal(t, documentedMetricType(name), kind, name)
			fmt.Fprintf(&rows, "| `%s` | %s |\n", name, help)
		}
		return rows.String()
	}
	requireTable(t, "metrics.md", "| metric of a node | meaning |", rowsOf(nil))

	// These keep the order of their declaration, so that related metrics stay together.
	process := append(s.metrics(), admin.CertificateExpiry("node", &x509.Certificate{})...)
	all := rowsOf(func() []admin.Metric { return process })
	var ofProcess strings.Builder
	for _, m := range process {
		ofProcess.WriteString(regexp.MustCompile("(?m)^\\| `" + m.Name + "`.*\n").FindString(all))
	}
	requireTable(t, "metrics.md", "| metric of the process | meaning |", ofProcess.String())
}
