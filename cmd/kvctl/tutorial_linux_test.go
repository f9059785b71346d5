package main

import (
	"context"
	"fmt"
	"go/format"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/contrib/resp"
)

var (
	// pagePart matches a block of code with the line that introduces it, or an address to open in a browser.
	// The introduction is empty for a block that directly follows another.
	pagePart = regexp.MustCompile("(?m)(.*)\n\n```(\\w+)\n((?s:.*?))^```|<(http://127[^>]+)>")
	saveAs   = regexp.MustCompile("Save this as `([\\w.]+)`:$")
)

// A step is some commands of a page, and what the page shows as their output.
type step struct {
	commands string
	output   string // "..." stands for any text
}

// stepsOf gives what a reader of the page does: save files, type commands, and open addresses.
func stepsOf(t *testing.T, page string) (steps []step) {
	for _, part := range pagePart.FindAllStringSubmatch(page, -1) {
		introduction, language, code, address := part[1], part[2], part[3], part[4]
		file := saveAs.FindStringSubmatch(introduction)
		switch {
		case address != "":
			steps = append(steps, step{commands: "curl -fsS " + address + "\n", output: "...</html>"})
		case language == "sh":
			steps = append(steps, step{commands: code, output: "..."})
		case language == "text":
			steps[len(steps)-1].output = code
		case file != nil:
			formatted, err := format.Source([]byte(code))
			require.NoError(t, err)
			require.Equal(t, string(formatted), code)
			steps = append(steps, step{commands: fmt.Sprintf("cat >%s <<'END'\n%sEND\n", file[1], code)})
		}
	}
	return steps
}

// freePorts gives a prefix that makes a free port with each of the digits 1 to 8, as the tutorial's 747 and 808 do.
// The ports are below those that the system hands out by itself.
func freePorts(t *testing.T, from int) int {
	isFree := func(port int) bool {
		l, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", port))
		return err == nil && l.Close() == nil
	}
	for prefix := from; prefix < 3200; prefix++ {
		if !slices.ContainsFunc([]int{1, 2, 3, 4, 5, 6, 7, 8}, func(digit int) bool { return !isFree(10*prefix + digit) }) {
			return prefix
		}
	}
	t.Fatal("no ports are free")
	return 0
}

// TestTutorial follows docs/tutorial.md and then docs/backup.md in one shell. At the end it builds the tutorial's program
// with the change that docs/deploying.md makes to it.
func TestTutorial(t *testing.T) {
	for _, program := range []string{"bash", "curl", "openssl"} {
		if _, err := exec.LookPath(program); err != nil && os.Getenv("CI") == "" {
			t.Skip(err)
		}
	}
	t.Parallel()
	repository, err := filepath.Abs("../..")
	require.NoError(t, err)
	needModuleGraph(t, repository)
	nodePorts := freePorts(t, 2000+os.Getpid()%1000)
	httpPorts := freePorts(t, nodePorts+1)
	here := strings.NewReplacer("../kvstore", repository, ":747", fmt.Sprint(":", nodePorts), ":808", fmt.Sprint(":", httpPorts))
	var steps []step
	for _, page := range []string{"tutorial.md", "backup.md"} {
		steps = append(steps, stepsOf(t, here.Replace(readPage(t, page)))...)
	}
	steps = withWritesDuringRehearsal(t, steps, httpPorts)
	// The nodes that get a directory from the commands declare a volume. The program alone does not.
	steps = append(steps,
		step{commands: "grep -l 'without KVSTORE_PERSISTENT' n?.log || true\n"},
		step{commands: "grep -c Persistent main.go || true\n", output: "0"})
	steps = append(steps, productionSteps(t, here.Replace(readPage(t, "deploying.md")))...)
	runSteps(t, steps)
}

// TestTutorialWithAMirror changes the tutorial's program as docs/using.md says, and probes a node that waits for the
// other two.
func TestTutorialWithAMirror(t *testing.T) {
	for _, program := range []string{"bash", "curl"} {
		if _, err := exec.LookPath(program); err != nil && os.Getenv("CI") == "" {
			t.Skip(err)
		}
	}
	t.Parallel()
	repository, err := filepath.Abs("../..")
	require.NoError(t, err)
	needModuleGraph(t, repository)
	// These ports are below those of TestTutorial, which runs at the same time.
	nodePorts := freePorts(t, 1100+os.Getpid()%800)
	httpPorts := freePorts(t, nodePorts+1)
	here := strings.NewReplacer("../kvstore", repository, ":747", fmt.Sprint(":", nodePorts), ":808", fmt.Sprint(":", httpPorts))

	page, _, found := strings.Cut(withMirror(t, readPage(t, "tutorial.md")), "start 1; start 2; start 3\n")
	require.True(t, found)
	steps := stepsOf(t, here.Replace(page+"```"))
	const status = "curl -s -o answer -w '%{http_code}' --max-time 10 --retry-connrefused --retry-delay 1 "
	for _, s := range []step{
		{"start 1\n" + status + "--retry 60 127.0.0.1:8081/livez\n", "...200"},
		{status + "127.0.0.1:8081/readyz\n", "503"},
		{"start 2; start 3; ready 1\n", "ok"},
		{"curl -fsS 127.0.0.1:8081/flags/sale\n", "false"},
	} {
		steps = append(steps, step{here.Replace(s.commands), s.output})
	}
	runSteps(t, steps)
}

// withMirror returns the tutorial with the changes that docs/using.md makes to its main.go.
func withMirror(t *testing.T, tutorial string) string {
	body := regexp.MustCompile("(?s)replace that function's body:\n\n```go\n(.*?)```").FindStringSubmatch(readPage(t, "using.md"))
	require.NotNil(t, body)
	program := regexp.MustCompile("(?s)`main.go`:\n\n```go\n(.*?)```").FindStringSubmatch(tutorial)
	require.NotNil(t, program)

	code := strings.Replace(program[1], "return notes(s.DB), nil\n", body[1], 1)
	code = strings.Replace(code, "import (", `import ("fmt"; "example.com/kvstore"; "example.com/kvstore/typed"`, 1)
	formatted, err := format.Source([]byte(code))
	require.NoError(t, err)
	return strings.Replace(tutorial, program[1], string(formatted), 1)
}

// runSteps runs the steps in one shell and checks their output.
func runSteps(t *testing.T, steps []step) {
	const separator = "==== the next step\n"
	var script strings.Builder
	for _, s := range steps {
		fmt.Fprintf(&script, "%sprintf '%s'\n", s.commands, separator)
	}
	outputs := strings.Split(runShell(t, script.String()), separator)
	require.Len(t, outputs, len(steps)+1)
	for i, s := range steps {
		want := regexp.QuoteMeta(strings.TrimSpace(s.output))
		// An ellipsis on the first line also stands for no lines at all.
		if rest, found := strings.CutPrefix(want, `\.\.\.`+"\n"); found {
			want = "(.*\n)?" + rest
		}
		want = strings.ReplaceAll(want, `\.\.\.`, ".*")
		require.Regexp(t, "(?s)^"+want+"$", strings.TrimSpace(outputs[i]), s.commands)
	}
}

// TestMigratingFromRedis follows the section "Migrating from Redis" of docs/redis.md.
func TestMigratingFromRedis(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("jq"); err != nil && os.Getenv("CI") == "" {
		t.Skip("jq is not installed")
	}
	_, redisPort, _ := net.SplitHostPort(startRedis(t).Options().Addr)
	db := listeningNode(t, kvstore.LastWriterWins)
	addr, err := freeAddr()
	require.NoError(t, err)
	server, err := resp.Listen(addr, db, nil)
	require.NoError(t, err)
	defer server.Close()
	_, ownPort, _ := net.SplitHostPort(addr)
	_, section, found := strings.Cut(readPage(t, "redis.md"), "\n## Migrating from Redis\n")
	require.True(t, found)
	page := strings.NewReplacer("6379", redisPort, "7479", ownPort).Replace(section)
	setUp := step{commands: "exec 2>&1; export KVSTORE_TIMEOUT=1m KVSTORE_ADDR=" + db.Addr() + "\n"}
	runSteps(t, append([]step{setUp}, stepsOf(t, page)...))
}

// needModuleGraph skips the test, but fails it in CI, if the module cache lacks the go.mod files of old versions that
// "go mod tidy" reads. No build fetches those, and the test stays off the network.
func needModuleGraph(t *testing.T, repository string) {
	graph := exec.Command("go", "mod", "graph", "-C", filepath.Join(repository, "contrib", "s3"))
	graph.Env = append(os.Environ(), "GOPROXY=off")
	said, err := graph.CombinedOutput()
	const advice = `run "go mod download -C contrib/s3" first`
	if err != nil && os.Getenv("CI") == "" {
		t.Skipf("%s: %s", advice, said)
	}
	require.NoError(t, err, "%s: %s", advice, said)
}

// withWritesDuringRehearsal has the cluster take writes from before the rehearsal until it has ended. The archive must
// then agree with the cluster.
func withWritesDuringRehearsal(t *testing.T, steps []step, httpPorts int) []step {
	i := slices.IndexFunc(steps, func(s step) bool { return strings.Contains(s.commands, "KVSTORE_DIR=rehearsal") })
	check := slices.IndexFunc(steps, func(s step) bool { return strings.Contains(s.commands, "--compare") })
	require.Positive(t, min(i, check))
	write := fmt.Sprintf("until [ -e rehearsed ]; do curl -fsS -X PUT -d $RANDOM 127.0.0.1:%d2/notes/busy; sleep 0.1; done &\nwriter=$!\n", httpPorts)
	before, after := step{commands: write}, step{commands: "touch rehearsed; wait $writer\n"}
	return slices.Concat(steps[:i], []step{before, steps[i], steps[i+1], after, steps[check]}, steps[i+2:])
}

// productionSteps are those of the page's first step, with its options put into main.go, and a start that only restores
// from S3. The other steps need Kubernetes.
func productionSteps(t *testing.T, page string) []step {
	section, _, found := strings.Cut(page, "\n### 2.")
	require.True(t, found)
	options := regexp.MustCompile("```go\n(.*)\n```").FindStringSubmatch(section)
	require.NotNil(t, options)
	insert := fmt.Sprintf(`sed -i -e 's|(), nil,|(), %s,|' -e '/^import (/a "example.com/kvstore/contrib/s3"' main.go`+"\n",
		strings.ReplaceAll(options[1], "&", `\&`))
	bucket := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, "<Error><Code>AccessDenied</Code><Message>the source was asked</Message></Error>", http.StatusForbidden)
	}))
	t.Cleanup(bucket.Close)
	rehearse := step{
		commands: "env -i HOME=$PWD KVSTORE_DIR=rehearsal AWS_ACCESS_KEY_ID=id AWS_SECRET_ACCESS_KEY=secret " +
			"KVSTORE_RESTORE_FROM='s3://bucket/notes?endpoint=" + bucket.URL + "' KVSTORE_HTTP=127.0.0.1:0 ./notes 2>&1 || true\n",
		output: "...the source was asked...",
	}
	return slices.Concat([]step{{commands: insert}}, stepsOf(t, section), []step{rehearse})
}

// runShell runs the script in an empty directory, and ends all processes that it leaves.
func runShell(t *testing.T, script string) string {
	dir, programs := t.TempDir(), t.TempDir()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute) // the pages have loops that wait for ever
	defer cancel()
	sh := exec.CommandContext(ctx, "bash", "-ec", script)
	sh.Dir, sh.WaitDelay = dir, time.Second
	sh.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	// The test stays off the network. The module cache has all that the program needs, but may lack what the tests of
	// its dependencies import, which "go mod tidy" overlooks with -e.
	sh.Env = append(os.Environ(), "GOPROXY=off", "GOSUMDB=off", "GOFLAGS=-e -buildvcs=false -ldflags=-w "+os.Getenv("GOFLAGS"),
		"GOBIN="+programs, "PATH="+programs+":"+os.Getenv("PATH"))
	var stderr strings.Builder
	sh.Stderr = &stderr
	stdout, err := sh.Output()
	if sh.Process != nil {
		_ = syscall.Kill(-sh.Process.Pid, syscall.SIGKILL) // it fails if none is left
	}
	logs, _ := filepath.Glob(filepath.Join(dir, "notes", "*.log"))
	for _, name := range logs {
		text, _ := os.ReadFile(name)
		t.Logf("%s:\n%s", filepath.Base(name), text)
	}
	require.NoError(t, err, "%s\n%s", stdout, &stderr)
	return string(stdout)
}
