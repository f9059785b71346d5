package main

import (
	"bufio"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"
)

var releaseOf = flag.String("release", "", "VERSION=PROGRAM: write the names of a release's kvctl to testdata/released")

// Scripts, dashboards and clients that were written against a release find all its names: commands,
// flags and variables, HTTP routes and fields, metrics and their labels, Redis commands.
func TestReleasedNames(t *testing.T) {
	if version, program, ok := strings.Cut(*releaseOf, "="); ok {
		text := strings.Join(namesOf(t, program), "\n") + "\n"
		require.NoError(t, os.WriteFile(filepath.Join("testdata", "released", version+".txt"), []byte(text), 0o644))
	}
	lists, _ := filepath.Glob("testdata/released/*.txt")
	require.NotEmpty(t, lists)
	present := namesOf(t, "kvctl")
	for _, list := range lists {
		text, err := os.ReadFile(list)
		require.NoError(t, err)
		gone := slices.DeleteFunc(strings.Split(strings.TrimSpace(string(text)), "\n"), func(name string) bool { return slices.Contains(present, name) })
		require.Empty(t, gone, list)
	}
}

// A surface collects names by asking a program as its users do.
type surface struct {
	t       *testing.T
	program string
	names   map[string]bool
}

func (s *surface) add(words ...string) { s.names[strings.TrimSpace(strings.Join(words, " "))] = true }

func namesOf(t *testing.T, program string) []string {
	s := &surface{t, program, map[string]bool{}}
	s.commands()
	s.variables()
	const port = "127.0.0.1:0"
	node := s.command("serve", "--dir", t.TempDir(), "--listen", port, "--http", port, "--redis", port, "--partitions", "16", "--memory-bytes", "32MiB")
	stdout, err := node.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, node.Start())
	defer node.Wait()
	defer node.Process.Kill()
	addrs := map[string]string{}
	for lines := bufio.NewScanner(stdout); addrs["redis"] == "" && lines.Scan(); {
		words := strings.Fields(lines.Text())
		addrs[words[0]] = words[1]
	}
	require.NotEmpty(t, addrs["redis"], "the node has ended")
	s.redis(addrs["redis"])
	s.http("http://" + strings.TrimPrefix(addrs["http"], "http://"))
	s.status(addrs["listen"])
	return slices.Sorted(maps.Keys(s.names))
}

func (s *surface) status(addr string) {
	text, err := s.command("status", "-o", "json", "--addr", addr, "--timeout", patience.String()).Output()
	require.NoError(s.t, err)
	var tree any
	require.NoError(s.t, json.Unmarshal(text, &tree))
	s.fields("kvctl status -o json", tree)
}

func (s *surface) command(args ...string) *exec.Cmd {
	ctx, cancel := context.WithTimeout(s.t.Context(), 3*patience)
	s.t.Cleanup(cancel)
	cmd := exec.CommandContext(ctx, s.program, args...)
	cmd.Env = slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, variablePrefix) })
	return cmd
}

func (s *surface) commands() {
	find := func(pattern string, command ...string) [][]string {
		help, err := s.command(append(command, "--help")...).Output()
		require.NoError(s.t, err, command)
		return regexp.MustCompile(pattern).FindAllStringSubmatch(string(help), -1)
	}
	for _, command := range find(`(?m)^  ([a-z]+)  +[A-Z]`) {
		for _, m := range find(`(?m)^Aliases:\n  (.*)|^ +(?:(-\w), )?(--[-a-z0-9]+)`, command[1]) {
			for _, name := range slices.Concat(strings.Split(m[1], ", "), m[2:]) {
				s.add("kvctl", command[1], name)
			}
		}
		for _, m := range find(`\$(KVSTORE_\w+)`, command[1]) {
			s.add("variable of kvctl", command[1], m[1])
		}
	}
}

// variables takes those that the help does not list. TestVariablesMeanTheSameToTheLibrary holds Options.FromEnv to them.
func (s *surface) variables() {
	new(config).flags().VisitAll(func(f *pflag.Flag) { s.add("variable of kvctl serve", envVariableOf(f)) })
	s.add("variable of kvctl lock", tokenVariable)
}

// redis takes the commands that COMMAND lists, but for those that are there to be refused.
func (s *surface) redis(addr string) {
	ask := func(command string) string {
		conn, err := net.Dial("tcp", addr)
		require.NoError(s.t, err)
		defer conn.Close()
		conn.SetDeadline(time.Now().Add(patience))
		fmt.Fprintf(conn, "%s\r\nQUIT\r\n", command)
		answer, _ := io.ReadAll(conn) // if the command was QUIT, the second one may meet a reset
		return string(answer)
	}
	ask("SET key value") // it waits until the node is ready, and gives the latencies their labels
	for _, m := range regexp.MustCompile(`\*\d+\r\n\$\d+\r\n([a-z]+)\r\n:-?\d`).FindAllStringSubmatch(ask("COMMAND"), -1) {
		if !strings.Contains(ask(m[1]+" other"), " is not supported") {
			s.add("redis", m[1])
		}
	}
}

func (s *surface) http(url string) {
	get := func(path string) []byte {
		answer, err := http.Get(url + path)
		require.NoError(s.t, err)
		defer answer.Body.Close()
		body, err := io.ReadAll(answer.Body)
		require.NoError(s.t, err)
		if answer.StatusCode == http.StatusOK {
			s.add("http GET", path)
		}
		return body
	}
	require.Eventually(s.t, func() bool {
		get("/readyz")
		return s.names["http GET /readyz"]
	}, patience, 10*time.Millisecond)
	get("/livez")
	get("/kv/key")
	for _, path := range []string{"/node", "/status", "/openapi.json"} {
		var tree any
		require.NoError(s.t, json.Unmarshal(get(path), &tree), path)
		s.fields("http "+path, tree)
	}
	metrics := string(get("/metrics"))
	for _, m := range regexp.MustCompile(`(?m)^# TYPE (.*)`).FindAllStringSubmatch(metrics, -1) {
		s.add("metric", m[1])
	}
	for _, m := range regexp.MustCompile(`(?m)^(\w+)\{(.*)\}`).FindAllStringSubmatch(metrics, -1) {
		for _, label := range regexp.MustCompile(`(\w+)="[^"]*"`).FindAllStringSubmatch(m[2], -1) {
			s.add("metric", m[1], "by", label[1])
		}
	}
}

// fields adds the names in a JSON document. Of the OpenAPI description, which package gateway tests
// against its routes, these are paths, methods, parameters, statuses, headers and the fields of bodies.
func (s *surface) fields(at string, tree any) {
	switch tree := tree.(type) {
	case []any:
		for _, element := range tree {
			s.fields(at, element)
		}
	case map[string]any:
		for name, value := range tree {
			switch name {
			case "info", "description", "summary", "operationId", "example", "examples", "content", "schema", "type", "format", "required":
				if _, isProperty := value.(map[string]any); isProperty && strings.HasSuffix(at, " properties") {
					s.add(at, name)
				}
			case "DataBytes":
				s.add(at, name) // Its keys are the IDs of members, which differ between runs.
			case "$ref", "name":
				if strings.HasSuffix(at, " parameters") {
					s.add(at, filepath.Base(fmt.Sprint(value)))
				}
			default:
				s.add(at, name)
				s.fields(at+" "+name, value)
			}
		}
	}
}
