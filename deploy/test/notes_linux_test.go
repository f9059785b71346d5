//go:build system || invariants

package test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// testNotes deploys the Kubernetes set-up of docs/deploying.md. While that takes writes, it runs the rehearsal and
// the nightly check with the commands of docs/backup.md.
func testNotes(t *testing.T, c *controlPlane) {
	t.Parallel()
	production, backup := read(t, repository, "docs/deploying.md"), read(t, repository, "docs/backup.md")
	images := map[string]*image{"your-registry/notes:1": buildNotes(t, production), "your-registry/kvstore:1": buildImage(t, kvctlDockerfile)}
	k := newCluster(t, c, 3, images)
	b := newBucket(t, k.network)
	deployNotes(k, b, production)
	n := writeNotes(k)
	n.awaitMore(20)

	requireGrantOfPrometheus(k)

	archived := n.written.Load()
	n.awaitMore(30) // The archive is about a second behind.
	rehearse := commandsFrom(t, backup, "kubectl apply -f rehearsal.yaml")
	begin, end, _ := strings.Cut(rehearse, "kubectl delete")
	k.follow(begin)
	rehearsal := k.pod("notes-rehearsal").addr
	for i := range archived {
		require.NoError(t, n.check(rehearsal+":8080", i), "in the rehearsal")
	}
	_, err := n.send("PUT", rehearsal+":8080", 0, "only a test")
	require.NoError(t, err)
	n.awaitMore(20)
	k.follow("kubectl delete" + end)
	require.False(t, b.wasChangedBy(rehearsal), "the rehearsal has written to its source")
	require.True(t, b.wasChangedBy(k.pod("notes-0").addr))

	k.follow(commandsFrom(t, backup, "kubectl apply -f check.yaml"))
	n.stop()
	for i := range n.written.Load() {
		require.NoError(t, n.check(n.route(), i))
	}
	require.Empty(t, k.takeMishaps())
}

// buildNotes builds the program of the tutorial, with the changes that the page makes to it.
func buildNotes(t *testing.T, production string) *image {
	saved := regexp.MustCompile("(?s)Save this as `(notes.go|main.go)`:\n\n```go\n(.*?)```")
	dir, m := newDir(t), &image{root: newDir(t), entrypoint: []string{"/notes"}}
	withS3 := strings.NewReplacer(
		"(), nil,", "(), "+strings.TrimSpace(blocks(production, "go")[0])+",",
		`"example.com/kvstore/service"`, `"example.com/kvstore/contrib/s3"; "example.com/kvstore/service"`)
	for _, file := range saved.FindAllStringSubmatch(read(t, repository, "docs/tutorial.md"), -1) {
		write(t, dir+"/"+file[1], withS3.Replace(file[2]), 0o644)
	}
	// Build in kvctl's module, which requires the store and contrib/s3 just as the program's own module would.
	shell(t, repository+"/cmd/kvctl", fmt.Sprintf("CGO_ENABLED=0 go build -o %s/notes %s/*.go", m.root, dir))
	return m
}

// deployNotes runs the steps of docs/deploying.md from the secrets to the rollout. It also copies the manifests
// that docs/backup.md uses.
func deployNotes(k *cluster, b *bucket, production string) {
	t, commands := k.t, blocks(production, "sh")
	secrets, rollout := commands[2], commands[4]
	succeed(t, k.command("set -e; AWS_ACCESS_KEY_ID=id AWS_SECRET_ACCESS_KEY=secret\n"+secrets), patience)
	const indent = "            "
	const firstVariable = indent + "- name: KVSTORE_NODE_ID\n"
	added := regexp.MustCompile(`(?m)^-`).ReplaceAllString(blocks(production, "yaml")[0], indent+"-")
	for _, file := range []string{"services.yaml", "statefulset.yaml", "rehearsal.yaml", "check.yaml"} {
		text := strings.ReplaceAll(read(t, repository, "deploy/shop", file), "shop", "notes")
		text = strings.Replace(text, firstVariable, added+firstVariable, 1)
		write(t, k.clone+"/"+file, strings.ReplaceAll(text, "?region=eu-west-1", "?region=eu-west-1&endpoint="+b.endpoint), 0o644)
	}
	k.follow(rollout)
	k.awaitPods(3)
}

// requireGrantOfPrometheus requires that the page's token for Prometheus opens the metrics.
func requireGrantOfPrometheus(k *cluster) {
	url := "http://" + k.pod("notes-0").addr + ":8081/metrics"
	succeed(k.t, k.command(`curl -fsS -H "Authorization: Bearer $(cat secrets/metrics-token)" `+url), patience)
}

// commandsFrom returns the page's indented block that begins with the given command.
func commandsFrom(t *testing.T, page, first string) string {
	block := regexp.MustCompile(`(?m)^    ` + regexp.QuoteMeta(first) + `\n(    .*\n)*`).FindString(page)
	require.NotEmpty(t, block, first)
	return regexp.MustCompile(`(?m)^    `).ReplaceAllString(block, "")
}

// A noteWriter writes notes through the service, numbered from 0. Each has its number as its text.
type noteWriter struct {
	k       *cluster
	client  *http.Client
	written atomic.Int64
	stop    func()
}

func writeNotes(k *cluster) *noteWriter {
	n := &noteWriter{k: k, client: &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: 30 * time.Second}}
	await(k.t, func() error {
		if n.route() == "" {
			return errors.New("the service leads nowhere")
		}
		return nil
	})
	ctx, cancel := context.WithCancel(k.t.Context())
	var writer sync.WaitGroup
	writer.Go(func() {
		for pause(ctx, visitEvery) {
			next := n.written.Load()
			_, err := n.send("PUT", n.route(), next, fmt.Sprint(next))
			k.expect(err)
			n.written.Add(1)
		}
	})
	n.stop = func() {
		cancel()
		writer.Wait()
	}
	k.t.Cleanup(n.stop)
	return n
}

// route returns the address of a pod behind the service, or "".
func (n *noteWriter) route() string {
	if addrs := n.k.services.route("notes", "http"); addrs != nil {
		return addrs[0]
	}
	return ""
}

func (n *noteWriter) send(method, addr string, note int64, text string) (string, error) {
	r, err := http.NewRequest(method, fmt.Sprintf("http://%s/notes/%d", addr, note), strings.NewReader(text))
	if err != nil {
		return "", err
	}
	answer, err := n.client.Do(r)
	if err != nil {
		return "", err
	}
	defer answer.Body.Close()
	body, err := io.ReadAll(answer.Body)
	if answer.StatusCode != http.StatusOK {
		return "", fmt.Errorf("%s %s: %s: %s", method, r.URL, answer.Status, body)
	}
	return string(body), err
}

// check fails unless the pod at addr has a note as it was written.
func (n *noteWriter) check(addr string, note int64) error {
	text, err := n.send("GET", addr, note, "")
	if err == nil && text != fmt.Sprint(note) {
		return fmt.Errorf("the note %d is %q", note, text)
	}
	return err
}

func (n *noteWriter) awaitMore(more int64) {
	want := n.written.Load() + more
	await(n.k.t, func() error {
		if written := n.written.Load(); written < want {
			return fmt.Errorf("%d notes are written, not %d", written, want)
		}
		return nil
	})
}
