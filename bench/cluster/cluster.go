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

// startDelay is how far ahead a measurement is scheduled, so that every node receives its command in time.
const startDelay = 50 * time.Millisecond

// A cluster is the set of running processes of one system under test.
type cluster struct {
	system system
	// nodes lists the processes. The leader, if any, is first, and client-only processes are last.
	nodes  []*process
	filled bool
	// hasCollections is set once the counters and carts of the "sustained" suite are stored.
	hasCollections bool
	// activeWorkload names the workload for which measureBurst last started callers.
	activeWorkload string
}

// A process is the parent's handle on a child process that runs a node or clients.
type process struct {
	config  nodeConfig
	cmd     *exec.Cmd
	in      io.WriteCloser
	enc     *json.Encoder
	answers *json.Decoder
}

func nodeID(i int) string { return fmt.Sprint("n", i+1) }

// start launches the named system's cluster for a workload. Even if start fails, the processes run until ctx is
// done or kill is called.
func (c *cluster) start(ctx context.Context, o options, name string, w workload, dir string) error {
	c.system = systems[name]
	inHandlers := suites[o.suite].inHandlers
	if inHandlers {
		// The service has the same number of instances, whether or not they embed the store.
		c.system.dialers = o.nodes
	}
	n := cmp.Or(c.system.nodes, o.nodes)
	addrs, err := freeAddrs(2 * n)
	if err != nil {
		return err
	}
	config := nodeConfig{System: name, Seeds: addrs[:n], Fronts: addrs[n:], Callers: o.callers, Deadline: o.deadline,
		Level: w.Level, Keys: o.keys, ValueBytes: cmp.Or(w.valueBytes, o.valueBytes),
		MemoryBytes: cmp.Or(o.memoryMiB<<20, suites[o.suite].memoryBytes),
		SideBySide:  suites[o.suite].sideBySide, Launcher: o.launcher, MaxCalls: o.maxCalls}
	if c.system.released {
		config.Program = o.released
	}
	if w.unsynced {
		config.Every = o.syncInterval
	}
	add := func(id, listen string) error {
		config.ID = id
		config.Dir = filepath.Join(dir, id)
		config.Listen = listen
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
		// Put the leader's address first, for clients that use a single connection.
		config.Fronts = slices.Concat(config.Fronts[i:], config.Fronts[:i])
	} else if !c.system.ours && !c.system.released {
		return errors.New("no node leads")
	}
	for i := range c.system.callerProcesses() {
		if err := add(fmt.Sprint("callers", i+1), ""); err != nil {
			return err
		}
	}
	if _, err := runCommand(c.nodes[n:], "open"); err != nil || !inHandlers {
		return err
	}
	if config.Handlers, err = c.startHandlers(); err != nil {
		return err
	}
	if err := add("load", ""); err != nil {
		return err
	}
	_, err = runCommand(c.nodes[len(c.nodes)-1:], "open")
	return err
}

// fill stores all keys. Only the first call has an effect.
func (c *cluster) fill(w workload) error {
	if c.filled {
		return nil
	}
	c.filled = true
	_, err := runCommand(c.nodes[:1], "fill")
	return err
}

// survivingCallers returns the processes that generate load while the first node fails.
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
	args := []string{cmp.Or(config.Program, self)}
	if config.Launcher != "" {
		args = []string{config.Launcher, config.Dir, args[0]}
	}
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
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
		_ = p.cmd.Cancel() // The process may have exited already.
		_ = p.cmd.Wait()
	}
}

// distributeCallers returns a function that builds the command for process i: cmd with that process's share of the
// callers. label is used in the names of CPU profiles.
func (c *cluster) distributeCallers(o options, cmd command, label string) func(int) command {
	return func(i int) command {
		switch last := len(c.nodes) - 1; {
		case c.nodes[last].config.Handlers != nil:
			cmd.Callers = evenShare(o.callers, last-i, 1)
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

// profilePath returns the path for p's CPU profile, or "" if profiling is off.
func (o options) profilePath(p *process, label string) string {
	if o.profiles == "" {
		return ""
	}
	return filepath.Join(o.profiles, fmt.Sprintf("%s.%s.%d.%s.prof", p.config.System, label, o.round, p.config.ID))
}

// evenShare divides total evenly into n shares and returns share i, or 0 if i >= n.
func evenShare(total, i, n int) int {
	if i >= n {
		return 0
	}
	return (total + n - 1 - i) / n
}

// runCommand sends a command without arguments to the nodes and returns their answers.
func runCommand(nodes []*process, do string) ([]answer, error) {
	return (&cluster{nodes: nodes}).runOnAll(func(int) command { return command{Do: do} })
}

// runOnAll sends every node its command and then waits for all answers.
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

// collectAnswers waits for one answer from each node. After an error, the cluster is unusable.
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

// starting serializes port probes and process starts, because a new process could inherit a probe's listener.
var starting struct {
	sync.Mutex
	// tried counts the ports probed so far, so that two clusters do not get the same port.
	tried int64
}

// freeAddrs finds n unused loopback addresses. The ports are below the ephemeral range, so the kernel cannot assign
// them elsewhere before the nodes start.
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
