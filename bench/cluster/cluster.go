package main

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"time"
)

// startDelay is the time until every node has its command.
const startDelay = 50 * time.Millisecond

// A cluster is the processes of one system.
type cluster struct {
	system         system
	nodes          []*process // first the leader, if there is one; last those of the callers, if they have their own
	filled         bool
	activeWorkload string // the workload of the suites calls and redis whose callers it has
}

// A process is one node, seen from the parent.
type process struct {
	config  nodeConfig
	cmd     *exec.Cmd
	in      io.WriteCloser
	enc     *json.Encoder
	answers *json.Decoder
}

func nodeID(i int) string { return fmt.Sprint("n", i+1) }

// start forms a cluster for a workload. Its processes end with ctx
// or kill, also after an error.
func (c *cluster) start(ctx context.Context, o options, name string, w workload, dir string) error {
	c.system = systems[name]
	n := cmp.Or(c.system.nodes, o.nodes)
	addrs, err := freeAddrs(2 * n)
	if err != nil {
		return err
	}
	config := nodeConfig{System: name, Seeds: addrs[:n], Fronts: addrs[n:], Callers: o.callers, Deadline: o.deadline,
		Level: w.Level, Keys: cmp.Or(w.keys, o.keys), ValueBytes: cmp.Or(w.valueBytes, o.valueBytes), SideBySide: suites[o.suite].sideBySide}
	if c.system.released {
		config.Program = o.released
	}
	if w.unsynced {
		config.Every = o.syncInterval
	}
	add := func(id, listen string) error {
		config.ID, config.Dir, config.Listen = id, filepath.Join(dir, id), listen
		p, err := startNode(ctx, config)
		if err == nil {
			c.nodes = append(c.nodes, p)
		}
		return err
	}
	for i, addr := range config.Seeds {
		if err := add(nodeID(i), addr); err != nil {
			return err
		}
	}
	var answers []answer
	for _, step := range []string{"open", "ready", "leads"} {
		if answers, err = runCommand(c.nodes, step); err != nil {
			return err
		}
	}
	if i := slices.IndexFunc(answers, func(a answer) bool { return a.Leads }); i >= 0 {
		c.nodes[0], c.nodes[i] = c.nodes[i], c.nodes[0]
		config.Fronts = slices.Concat(config.Fronts[i:], config.Fronts[:i]) // for a client with one connection
	} else if !c.system.ours && !c.system.released {
		return errors.New("no node leads")
	}
	for i := range c.system.callerProcesses() {
		if err := add(fmt.Sprint("callers", i+1), ""); err != nil {
			return err
		}
	}
	_, err = runCommand(c.nodes[n:], "open")
	return err
}

// fill stores all keys, unless it has already.
func (c *cluster) fill(w workload) error {
	if c.filled {
		return nil
	}
	c.filled = true
	do := "fill"
	if w.updated {
		do = "update"
	}
	_, err := runCommand(c.nodes[:1], do)
	return err
}

// survivingCallers are the processes that have the callers while the first node fails.
func (c *cluster) survivingCallers() *cluster {
	if c.system.dial != nil {
		return &cluster{nodes: c.nodes[len(c.nodes)-c.system.callerProcesses():]}
	}
	return &cluster{nodes: c.nodes[1:]}
}

func startNode(ctx context.Context, config nodeConfig) (*process, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	text, err := json.Marshal(config)
	if err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(ctx, cmp.Or(config.Program, self))
	cmd.Env = append(os.Environ(), nodeVariable+"="+string(text))
	cmd.Stderr = os.Stderr
	setProcessGroup(cmd)
	in, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	starting.Lock()
	defer starting.Unlock()
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	return &process{config, cmd, in, json.NewEncoder(in), json.NewDecoder(bufio.NewReader(out))}, nil
}

func (p *process) kill() {
	if p.cmd != nil && p.cmd.ProcessState == nil {
		_ = p.cmd.Cancel() // it may have ended
		_ = p.cmd.Wait()
	}
}

// distributeCallers gives each process a command with its portion of the callers. Profiles get the label.
func (c *cluster) distributeCallers(o options, cmd command, label string) func(int) command {
	return func(i int) command {
		switch last := len(c.nodes) - 1; {
		case c.system.dial != nil:
			cmd.Callers = evenShare(o.callers, last-i, c.system.callerProcesses())
		case c.system.atLeader:
			cmd.Callers = evenShare(o.callers, i, 1)
		default:
			cmd.Callers = evenShare(o.callers, i, len(c.nodes))
		}
		cmd.Profile = o.profilePath(c.nodes[i], label)
		return cmd
	}
}

// profilePath names the file for a CPU profile, or gives "" if none is wanted.
func (o options) profilePath(p *process, label string) string {
	if o.profiles == "" {
		return ""
	}
	return filepath.Join(o.profiles, fmt.Sprintf("%s.%s.%d.%s.prof", p.config.System, label, o.round, p.config.ID))
}

// evenShare is what the i-th gets when the first n share a total.
func evenShare(total, i, n int) int {
	if i >= n {
		return 0
	}
	return (total + n - 1 - i) / n
}

// runCommand gives some nodes a command that has no arguments.
func runCommand(nodes []*process, do string) ([]answer, error) {
	return (&cluster{nodes: nodes}).runOnAll(func(int) command { return command{Do: do} })
}

// runOnAll gives every node its command at once and collects the answers.
func (c *cluster) runOnAll(commandFor func(node int) command) ([]answer, error) {
	if err := c.send(commandFor); err != nil {
		return nil, err
	}
	return c.collectAnswers()
}

func (c *cluster) send(commandFor func(node int) command) error {
	for i, p := range c.nodes {
		if err := p.enc.Encode(commandFor(i)); err != nil {
			return fmt.Errorf("%s: %w", p.config.ID, err)
		}
	}
	return nil
}

// collectAnswers waits for one answer of each node. After an error the cluster is of no more use.
func (c *cluster) collectAnswers() ([]answer, error) {
	answers := make([]answer, len(c.nodes))
	for i, p := range c.nodes {
		if err := p.answers.Decode(&answers[i]); err != nil {
			return nil, fmt.Errorf("%s gave no answer: %w", p.config.ID, err)
		} else if answers[i].Error != "" {
			return nil, fmt.Errorf("%s: %s", p.config.ID, answers[i].Error)
		}
	}
	return answers, nil
}

func (c *cluster) kill() {
	_ = runConcurrently(len(c.nodes), func(i int) error { c.nodes[i].kill(); return nil })
}

func sleepUntil(ctx context.Context, t time.Time) error {
	select {
	case <-time.After(time.Until(t)):
	case <-ctx.Done():
	}
	return ctx.Err()
}

// starting is held while a port is tried or a node is started, which would inherit the listener.
var starting struct {
	sync.Mutex
	tried int64 // ports, so that two clusters do not get the same
}

// freeAddrs finds n loopback addresses that nobody listens on. Their ports lie below those that
// the kernel hands out, so that it gives none away before its node has started.
func freeAddrs(n int) (addrs []string, err error) {
	const first, ports = 24000, 8000
	starting.Lock()
	defer starting.Unlock()
	for range ports {
		starting.tried++
		addr := fmt.Sprint("127.0.0.1:", first+(int64(os.Getpid())*997+starting.tried)%ports)
		var l net.Listener
		if l, err = net.Listen("tcp", addr); err == nil && l.Close() == nil {
			addrs = append(addrs, addr)
		}
		if len(addrs) == n {
			return addrs, nil
		}
	}
	return nil, fmt.Errorf("too few free ports from %d on: %v", first, err)
}
