//go:build system || invariants

package test

import (
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// centres are two data centres of three hosts. Each is a network, and the test's own namespace routes between them.
// So its rules drop packets on the way, and neither end is told.
type centres struct {
	t     *testing.T
	dir   string
	hosts []host
	nodes [6]*process
	// ledger has what each key must be read as; "" is deleted.
	ledger map[string]string
}

const centresToken = "the-token-of-the-clients"

func newCentres(t *testing.T) *centres {
	c := &centres{t: t, dir: newDir(t), ledger: map[string]string{}}
	shell(t, repository, "echo 1 >/proc/sys/net/ipv4/ip_forward && go build -C cmd/kvctl -o "+c.dir)
	for range 2 {
		n := newNetwork(t)
		for i := range 3 {
			h := n.plug(10 + i)
			shell(t, "/", fmt.Sprintf("ip -n %s route add default via 10.0.%d.1", h.namespace, n.number))
			c.hosts = append(c.hosts, h)
		}
	}
	for i := range c.hosts {
		c.start(i)
	}
	return c
}

func (c *centres) start(i int) {
	var seeds []string
	for _, h := range c.hosts {
		seeds = append(seeds, h.addr+":7400")
	}
	h := c.hosts[i]
	c.nodes[i] = start(c.t, h.addr, exec.Command("ip", "netns", "exec", h.namespace, c.dir+"/kvctl", "serve", "--dir", c.dir+"/"+h.addr,
		"--node-id", fmt.Sprint("n", i), "--listen", seeds[i], "--http", h.addr+":7480", "--seeds", strings.Join(seeds, ","), "--expect", "6",
		"--data-center", fmt.Sprint("centre", i/3), "--read", "local_quorum", "--write", "local_quorum", "--memory-bytes", "32MiB",
		"--cluster-key", "the-key-that-the-nodes-share", "--token", centresToken))
}

// ask sends a request to node i. It fails unless the answer is a success, or says that there is no such key.
func (c *centres) ask(i int, method, path, body string) (string, error) {
	r, err := http.NewRequest(method, "http://"+c.hosts[i].addr+":7480"+path, strings.NewReader(body))
	require.NoError(c.t, err)
	r.Header.Set("Authorization", "Bearer "+centresToken)
	answer, err := (&http.Client{Timeout: patience}).Do(r)
	if err != nil {
		return "", err
	}
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	switch {
	case answer.StatusCode == http.StatusNotFound && method == "GET":
		return "", nil
	case answer.StatusCode >= 300:
		return "", fmt.Errorf("%s %s at n%d: %s: %s", method, path, i, answer.Status, text)
	}
	return string(text), err
}

// insist repeats a request until it succeeds.
func (c *centres) insist(i int, method, path, body string) {
	c.t.Helper()
	await(c.t, func() error {
		_, err := c.ask(i, method, path, body)
		return err
	})
}

// writeAtEach has each node put a key under a prefix, or with "" delete it.
func (c *centres) writeAtEach(prefix, value, level string) {
	c.t.Helper()
	for i := range c.hosts {
		key, method := fmt.Sprint(prefix, i), "PUT"
		if value == "" {
			method = "DELETE"
		}
		c.insist(i, method, "/kv/"+key+"?level="+level, value)
		c.ledger[key] = value
	}
}

// check waits until the own copy of each node agrees with the ledger.
func (c *centres) check() {
	c.t.Helper()
	for i := range c.hosts {
		for key, want := range c.ledger {
			await(c.t, func() error {
				got, err := c.ask(i, "GET", "/kv/"+key+"?level=local_one", "")
				if err == nil && got != want {
					return fmt.Errorf("n%d has %q under %s, not %q", i, got, key, want)
				}
				return err
			})
		}
	}
}

// drop adds or deletes the rule that drops what the centre of host from sends to the other one.
func (c *centres) drop(verb string, from int) {
	must(c.t, "ip", "rule", verb, "from", c.hosts[from].addr+"/24", "to", c.hosts[5-from].addr+"/24", "blackhole")
}

// forget drops the packets of all present connections between the centres, for good.
func (c *centres) forget() (connections int) {
	for i, h := range c.hosts {
		open := must(c.t, "ip", "netns", "exec", h.namespace, "ss", "-Htn", "state", "established", "dst", c.hosts[5-i].addr+"/24", "sport", "!=", ":7480")
		for line := range strings.Lines(open) {
			f := strings.Fields(strings.ReplaceAll(line, ":", " ")) // two queues, and both ends
			must(c.t, "ip", "rule", "add", "from", f[2], "to", f[4], "ipproto", "tcp", "sport", f[3], "dport", f[5], "blackhole")
			connections++
		}
	}
	return connections / 2
}

// TestCentres runs a cut, a one-way cut and a forgetful firewall between two data centres over real TCP.
func TestCentres(t *testing.T) {
	t.Parallel()
	c := newCentres(t)
	for name, senders := range map[string][]int{"cut": {0, 3}, "one-way": {3}} {
		c.writeAtEach(name+"-deleted", "before", "all")
		for _, from := range senders {
			c.drop("add", from)
		}
		c.nodes[0].kill()
		c.start(0)
		began := time.Now()
		c.insist(0, "GET", "/readyz", "")
		t.Logf("%s: a restarted node is ready after %v", name, time.Since(began))
		c.writeAtEach(name+"-deleted", "", "local_quorum")
		c.writeAtEach(name, "during", "local_quorum")
		_, err := c.ask(0, "PUT", "/kv/refused?level=quorum", "value")
		require.ErrorContains(t, err, "503")
		for _, from := range senders {
			c.drop("del", from)
		}
		c.check()
	}

	c.writeAtEach("firewall", "before", "all")
	require.GreaterOrEqual(t, c.forget(), 2*3*3)
	began := time.Now()
	c.insist(0, "PUT", "/kv/first?level=all", "value")
	t.Logf("firewall: a put at All succeeds after %v", time.Since(began))
	c.writeAtEach("firewall", "after", "all")
	c.check()
}
