//go:build system || invariants

package test

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"
)

const (
	patience = 3 * time.Minute
	// compiling is the timeout for a command that may have to build kvctl from scratch.
	compiling = 10 * time.Minute
)

var repository, _ = filepath.Abs("../..")

var torture = os.Getenv("KVTEST_SIZE") == "torture"

func TestMain(m *testing.M) {
	var err error
	switch os.Getenv("KVSTORE_DEPLOY") {
	case "":
		fmt.Println("skipped: these tests need root and iproute2; run them with '.ci/run deploy'")
	case "isolated":
		err = furnish()
		if err == nil {
			m.Run()
		}
	default:
		err = isolate()
	}
	if err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
}

// isolate runs the tests again, as the first process of new namespaces.
func isolate() error {
	// Download missing modules now, because the new namespaces have no network.
	text, err := exec.Command("go", "list", "-C", repository+"/cmd/kvctl", "-deps").CombinedOutput()
	if err != nil {
		return fmt.Errorf("%w: %s", err, text)
	}
	cmd := exec.Command("unshare", append([]string{"--net", "--mount", "--pid", "--mount-proc", "--kill-child"}, os.Args...)...)
	cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), "KVSTORE_DEPLOY=isolated"), os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return cmd.Run()
}

// furnish gives the namespaces a loopback, and a /run in memory for all files of the tests.
func furnish() error {
	if os.Getpid() != 1 {
		return fmt.Errorf("the tests are not in namespaces of their own; set KVSTORE_DEPLOY=1")
	}
	for _, pair := range os.Environ() {
		name, _, _ := strings.Cut(pair, "=")
		if strings.HasPrefix(name, "KVSTORE_") || strings.HasSuffix(strings.ToLower(name), "_proxy") || name == "KUBECONFIG" {
			os.Unsetenv(name)
		}
	}
	if err := syscall.Mount("tmpfs", "/run", "tmpfs", 0, "mode=755"); err != nil {
		return err
	}
	syscall.Umask(0o022)
	return exec.Command("ip", "link", "set", "lo", "up").Run()
}

// newDir makes a directory that lasts until the namespaces end, with all that is mounted in it.
func newDir(t *testing.T) string {
	dir, err := os.MkdirTemp("/run", "test")
	require.NoError(t, err)
	require.NoError(t, os.Chmod(dir, 0o755))
	return dir
}

// newClone returns a directory that acts as a clone of the repository. Commands may write to its bin and deploy.
func newClone(t *testing.T) string {
	dir := newDir(t)
	must(t, "cp", "-R", repository+"/deploy", dir)
	must(t, "rm", "-rf", dir+"/deploy/secrets")
	must(t, "ln", "-s", repository+"/cmd", repository+"/contrib", repository+"/examples", dir)
	return dir
}

// output runs cmd with a timeout and returns its combined output.
func output(cmd *exec.Cmd, limit time.Duration) (string, error) {
	var text bytes.Buffer
	cmd.Stdout, cmd.Stderr, cmd.WaitDelay = &text, &text, 20*time.Second
	if err := cmd.Start(); err != nil {
		return "", err
	}
	defer time.AfterFunc(limit, func() { cmd.Process.Kill() }).Stop()
	err := cmd.Wait()
	return text.String(), err
}

func succeed(t *testing.T, cmd *exec.Cmd, limit time.Duration) string {
	t.Helper()
	text, err := output(cmd, limit)
	require.NoError(t, err, "%s\n%s", cmd, text)
	return text
}

// try runs cmd and returns any failure as an error, for use with await.
func try(cmd *exec.Cmd) error {
	text, err := output(cmd, patience)
	if err != nil {
		return fmt.Errorf("%s: %w: %s", cmd, err, text)
	}
	return nil
}

func must(t *testing.T, args ...string) string {
	t.Helper()
	return succeed(t, exec.Command(args[0], args[1:]...), patience)
}

// shell runs a line in a directory.
func shell(t *testing.T, dir, line string) string {
	t.Helper()
	cmd := exec.Command("sh", "-c", line)
	cmd.Dir = dir
	return succeed(t, cmd, compiling)
}

// await repeats a check until it succeeds.
func await(t *testing.T, check func() error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	for tick := time.Tick(200 * time.Millisecond); ; <-tick {
		err := check()
		if err == nil {
			return
		}
		require.NoError(t, ctx.Err(), "%v", err)
	}
}

func read(t *testing.T, path ...string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(path...))
	require.NoError(t, err)
	return string(text)
}

func write(t *testing.T, file, text string, mode os.FileMode) {
	t.Helper()
	require.NoError(t, os.MkdirAll(filepath.Dir(file), 0o755))
	require.NoError(t, os.WriteFile(file, []byte(text), mode))
}

func decode(t *testing.T, text string, to any) {
	t.Helper()
	require.NoError(t, yaml.Unmarshal([]byte(text), to))
}

// blocks returns a Markdown page's code blocks in the given language.
func blocks(page, language string) (all []string) {
	for _, m := range regexp.MustCompile("(?s)```"+language+"\n(.*?)```").FindAllStringSubmatch(page, -1) {
		all = append(all, m[1])
	}
	return all
}

// A guide holds the command blocks of a section of deploy/README.md. The test fails unless it uses them all.
type guide struct {
	t      *testing.T
	blocks []string
}

func newGuide(t *testing.T, heading string) *guide {
	_, section, _ := strings.Cut(read(t, repository, "deploy/README.md"), "\n## "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n## ")
	g := &guide{t, blocks(section, "sh")}
	t.Cleanup(func() {
		if !t.Failed() {
			require.Empty(t, g.blocks, "these commands were not run")
		}
	})
	return g
}

func (g *guide) next() string {
	require.NotEmpty(g.t, g.blocks)
	block := g.blocks[0]
	g.blocks = g.blocks[1:]
	return block
}

// A process is a program that runs in the background.
type process struct {
	cmd   *exec.Cmd
	log   string
	ended chan struct{}
}

func start(t *testing.T, name string, cmd *exec.Cmd) *process {
	log, err := os.CreateTemp("/run", "log-"+name+"-")
	require.NoError(t, err)
	defer log.Close()
	cmd.Stdout, cmd.Stderr = log, log
	require.NoError(t, cmd.Start())
	p := &process{cmd, log.Name(), make(chan struct{})}
	go func() {
		cmd.Wait() // ProcessState has the result
		close(p.ended)
	}()
	t.Cleanup(func() {
		p.kill()
		if t.Failed() {
			t.Logf("the log of %s:\n%s", name, read(t, p.log))
		}
	})
	return p
}

func (p *process) kill() {
	p.cmd.Process.Kill()
	<-p.ended
}

// terminate sends SIGTERM, and returns an error unless the process exits cleanly within the grace period.
func (p *process) terminate(grace time.Duration) error {
	if err := p.cmd.Process.Signal(syscall.SIGTERM); err != nil {
		return err
	}
	select {
	case <-p.ended:
	case <-time.After(grace):
		return fmt.Errorf("%s still runs %v after SIGTERM", p.cmd, grace)
	}
	if !p.cmd.ProcessState.Success() {
		return fmt.Errorf("%s: %v", p.cmd, p.cmd.ProcessState)
	}
	return nil
}

// together calls a function for all names at once.
func together(t *testing.T, names []string, do func(name string) error) {
	t.Helper()
	var all sync.WaitGroup
	failures := make([]error, len(names))
	for i, name := range names {
		all.Go(func() { failures[i] = do(name) })
	}
	all.Wait()
	for _, err := range failures {
		require.NoError(t, err)
	}
}
