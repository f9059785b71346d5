package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/launch"
)

var handoverMB = flag.Int("handover", 2, "the megabytes that an owner has in TestPlatformHandover")

const grace = 30 * time.Second

// A platform runs real processes. It steers them only by variables, /readyz, SIGTERM and SIGKILL.
type platform struct {
	t      *testing.T
	dir    string
	env    []string
	serve  []string // the command that starts a pod in dir
	client http.Client
	pods   []*pod // in the order of their creation

	mu     sync.Mutex
	ready  []*pod
	ledger []string // keys that were acknowledged; each is its own value
	took   []time.Duration
}

// A pod has an address of its own on loopback.
type pod struct {
	name, listen, http string
	process            *launch.Process
	calls              sync.WaitGroup
}

var podsSoFar atomic.Int32

func newPlatform(t *testing.T, env ...string) *platform {
	p := &platform{t: t, dir: t.TempDir(), env: env, client: http.Client{Timeout: patience, Transport: &http.Transport{MaxIdleConnsPerHost: 8}}}
	p.serve = []string{"kvctl", "serve"}
	p.start(p.create(3)...)
	return p
}

func (p *platform) create(n int) (created []*pod) {
	for range n {
		i := podsSoFar.Add(1)
		var addrs [2]string
		for j := range addrs {
			l, err := net.Listen("tcp", fmt.Sprintf("127.%d.%d.%d:0", 1+j, i/250, 1+i%250))
			require.NoError(p.t, err)
			addrs[j] = l.Addr().String()
			l.Close()
		}
		created = append(created, &pod{name: fmt.Sprint("pod-", i), listen: addrs[0], http: addrs[1]})
	}
	p.pods = append(p.pods, created...)
	return created
}

// start returns when the pods are ready.
func (p *platform) start(pods ...*pod) {
	for _, pod := range pods {
		p.launch(pod)
	}
	for _, pod := range pods {
		p.await(pod.name+" to be ready", func() bool {
			_, err := p.call(pod, "GET", "/readyz", nil)
			return err == nil
		})
		p.mu.Lock()
		p.ready = append(p.ready, pod)
		p.mu.Unlock()
	}
}

func (p *platform) launch(pod *pod) {
	var seeds []string
	for _, other := range p.pods {
		seeds = append(seeds, other.listen)
	}
	cmd := exec.Command(p.serve[0], p.serve[1:]...)
	cmd.Dir = p.dir
	cmd.Env = append([]string{"KVSTORE_OWNERS=3", "KVSTORE_SEEDS=" + strings.Join(seeds, ","), "KVSTORE_EXPECT=3", "KVSTORE_NODE_ID=" + pod.name,
		"KVSTORE_DIR=" + filepath.Join(p.dir, pod.name), "KVSTORE_LISTEN=" + pod.listen, "KVSTORE_HTTP=" + pod.http, "KVSTORE_REDIS=off"}, p.env...)
	pod.process = launch.Start(p.t, pod.name, cmd)
}

// stop drains the pods, signals them together, and returns when they have exited.
func (p *platform) stop(signal syscall.Signal, pods ...*pod) {
	p.mu.Lock()
	p.ready = slices.DeleteFunc(p.ready, func(pod *pod) bool { return slices.Contains(pods, pod) })
	p.mu.Unlock()
	var all sync.WaitGroup
	for _, pod := range pods {
		all.Go(func() {
			pod.calls.Wait()
			assert.NoError(p.t, pod.process.Signal(signal))
			defer time.AfterFunc(grace, func() { pod.process.Kill() }).Stop()
			err := pod.process.Wait()
			assert.True(p.t, err == nil || signal == syscall.SIGKILL, "%s: %v", pod.name, err)
		})
	}
	all.Wait()
}

// remove stops pods, and deletes them with their disks.
func (p *platform) remove(signal syscall.Signal, pods ...*pod) {
	p.stop(signal, pods...)
	for _, pod := range pods {
		require.NoError(p.t, os.RemoveAll(filepath.Join(p.dir, pod.name)))
	}
	p.pods = slices.DeleteFunc(slices.Clone(p.pods), func(pod *pod) bool { return slices.Contains(pods, pod) })
}

func (p *platform) await(what string, done func() bool) {
	require.Eventually(p.t, done, patience, 20*time.Millisecond, "waiting for %s", what)
}

func (p *platform) call(pod *pod, method, path string, body []byte) ([]byte, error) {
	request, err := http.NewRequest(method, "http://"+pod.http+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	response, err := p.client.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	answer, err := io.ReadAll(response.Body)
	if response.StatusCode >= 300 {
		err = fmt.Errorf("%s, %s %s at %s: %s", time.Now().Format(time.StampMilli), method, path, pod.name, answer)
	}
	return answer, err
}

// owners gives the owners that answer and have their data. Only checks look at that.
func (p *platform) owners() (ids []string) {
	var s kvstore.Status
	body, err := p.call(p.pods[0], "GET", "/status", nil)
	assert.NoError(p.t, cmp.Or(err, json.Unmarshal(body, &s)))
	for _, m := range s.Members {
		if !m.Standby && m.Lacking == 0 {
			ids = append(ids, m.ID)
		}
	}
	return ids
}

// writeAndRead writes a key at one ready pod, and reads an earlier one there.
func (p *platform) writeAndRead(key string) error {
	p.mu.Lock()
	pod, earlier := p.ready[rand.IntN(len(p.ready))], key
	if len(p.ledger) > 0 {
		earlier = p.ledger[rand.IntN(len(p.ledger))]
	}
	pod.calls.Add(1)
	p.mu.Unlock()
	defer pod.calls.Done()
	began := time.Now()
	if _, err := p.call(pod, "PUT", "/kv/"+key, []byte(key)); err != nil {
		return err
	}
	p.mu.Lock()
	p.ledger, p.took = append(p.ledger, key), append(p.took, time.Since(began))
	p.mu.Unlock()
	return p.check(pod, earlier)
}

func (p *platform) check(pod *pod, key string) error {
	value, err := p.call(pod, "GET", "/kv/"+key, nil)
	if err == nil && string(value) != key {
		err = fmt.Errorf("%s has the value %q", key, value)
	}
	return err
}

// underLoad has four callers at work meanwhile. No call may fail, and all writes must be there in the end.
func (p *platform) underLoad(do func()) {
	var callers sync.WaitGroup
	defer callers.Wait()
	ctx, cancel := context.WithCancel(p.t.Context())
	defer cancel()
	pace := time.Tick(5 * time.Millisecond)
	for range 4 {
		callers.Go(func() {
			for range pace {
				if !assert.NoError(p.t, p.writeAndRead(fmt.Sprint(rand.Uint64()))) || ctx.Err() != nil {
					return
				}
			}
		})
	}
	do()
	cancel()
	callers.Wait()
	require.NotEmpty(p.t, p.ledger)
	for _, key := range p.ledger {
		require.NoError(p.t, p.check(p.pods[0], key))
	}
	slices.Sort(p.took)
	p.t.Logf("%d writes, p99 %v, the longest %v", len(p.took), p.took[len(p.took)*99/100], slices.Max(p.took))
}

func (p *platform) timed(what string, do func()) {
	began := time.Now()
	do()
	p.t.Log(what, time.Since(began).Round(time.Millisecond))
}

// Under KVTEST_SIZE=torture there are 20 deploys, and the peak has 12 instances.
func TestPlatformDeploysAndScales(t *testing.T) {
	p, deploys, peak := newPlatform(t, "KVSTORE_REPLACE_AFTER=3s"), 1, 6
	if os.Getenv("KVTEST_SIZE") == "torture" {
		deploys, peak = 20, 12
	}
	p.underLoad(func() {
		for range 3 * deploys {
			p.start(p.create(1)...)
			p.remove(syscall.SIGTERM, p.pods[0])
		}
		p.start(p.create(peak - 3)...)
		rand.Shuffle(peak, func(i, j int) { p.pods[i], p.pods[j] = p.pods[j], p.pods[i] })
		p.remove(syscall.SIGTERM, p.pods[3:]...)
		p.timed("three replicas again after a kill:", func() {
			p.remove(syscall.SIGKILL, p.pods[0])
			p.start(p.create(1)...)
			p.await("three owners", func() bool { return len(p.owners()) == 3 })
		})
	})
}

func TestPlatformKeepsVolumes(t *testing.T) {
	p := newPlatform(t, "KVSTORE_PERSISTENT=true")
	before := p.owners()
	p.start(p.create(1)...)
	p.underLoad(func() {
		for _, pod := range slices.Backward(p.pods) {
			p.stop(syscall.SIGTERM, pod)
			p.start(pod)
		}
	})
	p.await("the same owners", func() bool { return slices.Equal(before, p.owners()) })
	p.stop(syscall.SIGTERM, p.pods...)
}

func TestPlatformHandover(t *testing.T) {
	p, value, random := newPlatform(t), make([]byte, 50_000), rand.NewChaCha8([32]byte{})
	for i := range *handoverMB * 1e6 / len(value) {
		random.Read(value)
		_, err := p.call(p.pods[0], "PUT", fmt.Sprint("/kv/bulk", i), value)
		require.NoError(t, err)
	}
	p.underLoad(func() {
		p.timed("a standby is ready after", func() { p.start(p.create(1)...) })
		status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.pods[3].process.Pid))
		require.NoError(t, err)
		t.Logf("its memory: %s", regexp.MustCompile(`(VmRSS|RssAnon).*`).FindAll(status, -1))
		p.timed("an owner has handed over and exited after", func() { p.stop(syscall.SIGTERM, p.pods[2]) })
	})
	p.await("its successor", func() bool { return slices.Contains(p.owners(), p.pods[3].name) })
}

func TestPlatformPromotesByLoad(t *testing.T) {
	p := newPlatform(t, "KVSTORE_AUTOSCALE=max=4,calls=1:5,interval=200ms,grow-after=200ms,shrink-after=200ms,cool-down=200ms")
	p.start(p.create(1)...)
	p.underLoad(func() { p.await("four owners", func() bool { return len(p.owners()) == 4 }) })
	p.await("three owners", func() bool { return len(p.owners()) == 3 })
}
