//go:build (system || invariants) && unix

package upgrade

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/launch"
)

// TestTutorialFailsNoRequestInARollingRestart replaces the tutorial's program of the last release with the present
// one, and then restarts that. Callers never retry.
func TestTutorialFailsNoRequestInARollingRestart(t *testing.T) {
	skipUnlessThorough(t)
	before := launch.BuildAgainstRelease(t, extractTutorial(t, launch.UnpackRelease(t, lastRelease)), lastRelease)
	after := launch.BuildAgainstSource(t, extractTutorial(t, root), root)
	instances := newNotesProcesses(t)
	for _, in := range instances {
		in.start(t, before)
	}
	b := newBalancer(t, instances)
	for _, in := range instances {
		in.awaitReady(t)
	}
	stopLoad := b.load(t)

	for range 2 {
		for _, in := range instances {
			b.awaitNotes(t, 100)
			require.NoError(t, in.process.Signal(syscall.SIGTERM))
			require.NoError(t, in.process.Wait())
			require.Eventually(t, func() bool { return !in.ready.Load() }, time.Minute, time.Millisecond)
			in.start(t, after)
			in.awaitReady(t)
		}
	}
	b.awaitNotes(t, 100)
	stopLoad()

	for note := range b.notes.Load() {
		require.NoError(t, b.check(note))
	}
	t.Logf("%d notes were written and read back", b.notes.Load())
}

// extractTutorial writes the program of a source tree's docs/tutorial.md to a new directory.
func extractTutorial(t *testing.T, tree string) (dir string) {
	page, err := os.ReadFile(filepath.Join(tree, "docs", "tutorial.md"))
	require.NoError(t, err)
	dir = filepath.Join(t.TempDir(), "notes")
	require.NoError(t, os.Mkdir(dir, 0o755))
	saved := regexp.MustCompile("(?s)Save this as `(notes.go|main.go)`:\n\n```go\n(.*?)```")
	for _, file := range saved.FindAllSubmatch(page, -1) {
		require.NoError(t, os.WriteFile(filepath.Join(dir, string(file[1])), file[2], 0o644))
	}
	return dir
}

// A notesProcess is one of the tutorial's three processes.
type notesProcess struct {
	name, http string
	env        []string
	process    *launch.Process
	// ready holds the result of the last probe.
	ready atomic.Bool
}

func newNotesProcesses(t *testing.T) (all []*notesProcess) {
	seeds := []string{launch.FreeAddr(t), launch.FreeAddr(t), launch.FreeAddr(t)}
	for i, listen := range seeds {
		name := fmt.Sprint("n", i+1)
		all = append(all, &notesProcess{name: name, http: launch.FreeAddr(t), env: []string{
			"KVSTORE_NODE_ID=" + name,
			"KVSTORE_DIR=" + t.TempDir(),
			"KVSTORE_LISTEN=" + listen,
			"KVSTORE_SEEDS=" + strings.Join(seeds, ","),
			"KVSTORE_OWNERS=3",
			"KVSTORE_PERSISTENT=true",
			// A busy machine can suspend the balancer for seconds, and it must still notice a stop before the drain ends.
			"KVSTORE_DRAIN=6s",
		}})
	}
	return all
}

func (in *notesProcess) start(t *testing.T, program string) {
	cmd := exec.Command(program)
	cmd.Env = append([]string{"KVSTORE_HTTP=" + in.http}, in.env...)
	in.process = launch.Start(t, in.name, cmd)
}

func (in *notesProcess) awaitReady(t *testing.T) {
	require.Eventually(t, in.ready.Load, 2*time.Minute, time.Millisecond, "%s is not ready", in.name)
}

// A balancer sends each request to one instance that has passed its last probe.
type balancer struct {
	instances []*notesProcess
	client    *http.Client
	// notes counts the notes that the load has begun to write. Each has its number as its name and text.
	notes atomic.Int64
}

func newBalancer(t *testing.T, instances []*notesProcess) *balancer {
	transport := &http.Transport{MaxIdleConnsPerHost: 8}
	b := &balancer{instances: instances, client: &http.Client{Transport: transport, Timeout: time.Minute}}
	var probes sync.WaitGroup
	t.Cleanup(probes.Wait)
	for _, in := range instances {
		probes.Go(func() {
			for tick := time.Tick(100 * time.Millisecond); t.Context().Err() == nil; <-tick {
				_, err := b.send(in, "GET", "/readyz", "")
				in.ready.Store(err == nil)
			}
		})
	}
	return b
}

// load writes notes and reads them back until stop is called. Any failed request fails the test.
func (b *balancer) load(t *testing.T) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var callers sync.WaitGroup
	for range 4 {
		callers.Go(func() {
			for tick := time.Tick(10 * time.Millisecond); ctx.Err() == nil; <-tick {
				note := b.notes.Add(1) - 1
				_, err := b.request("PUT", note, fmt.Sprint(note))
				if err == nil {
					err = b.check(note)
				}
				if err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	stop = func() {
		cancel()
		callers.Wait()
	}
	t.Cleanup(stop)
	return stop
}

func (b *balancer) awaitNotes(t *testing.T, more int64) {
	want := b.notes.Load() + more
	require.Eventually(t, func() bool { return t.Failed() || b.notes.Load() >= want }, time.Minute, time.Millisecond)
	if t.Failed() {
		t.FailNow()
	}
}

func (b *balancer) check(note int64) error {
	text, err := b.request("GET", note, "")
	if err == nil && text != fmt.Sprint(note) {
		return fmt.Errorf("note %d is %q", note, text)
	}
	return err
}

func (b *balancer) request(method string, note int64, text string) (string, error) {
	for _, i := range rand.Perm(len(b.instances)) {
		if in := b.instances[i]; in.ready.Load() {
			return b.send(in, method, fmt.Sprint("/notes/", note), text)
		}
	}
	return "", errors.New("no instance is ready")
}

func (b *balancer) send(in *notesProcess, method, path, text string) (string, error) {
	r, err := http.NewRequest(method, "http://"+in.http+path, strings.NewReader(text))
	if err != nil {
		return "", err
	}
	answer, err := b.client.Do(r)
	if err != nil {
		return "", err
	}
	defer answer.Body.Close()
	body, err := io.ReadAll(answer.Body)
	if answer.StatusCode != http.StatusOK {
		return "", fmt.Errorf("%s %s at %s: %s: %s", method, path, in.name, answer.Status, body)
	}
	return string(body), err
}
