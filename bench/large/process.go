package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"example.com/kvstore/bench/internal/meter"
)

// A usage is what a process has used. Memory is in MB; private leaves out the program's own file.
type usage struct {
	cpu                     time.Duration
	resident, private, peak float64
	descriptors             int
}

// A process is a child that ends with its context at the latest.
type process struct {
	cmd *exec.Cmd
	in  *json.Encoder
	out *json.Decoder
}

func startProcess(ctx context.Context, log io.Writer, env []string, program string, args ...string) (*process, error) {
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Env = append(os.Environ(), env...)
	cmd.Stderr = log
	dieWithParent(cmd)
	in, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	return &process{cmd, json.NewEncoder(in), json.NewDecoder(out)}, cmd.Start()
}

// kill may be called more than once.
func (p *process) kill() {
	p.cmd.Process.Kill()
	p.cmd.Wait()
}

// usage is zero once the process has ended, which the next call to it reports.
func (p *process) usage() usage {
	m := meter.Process(p.cmd.Process.Pid)
	return usage{m.CPU(), float64(m.Resident()) / 1e6, float64(m.Anonymous()) / 1e6, float64(m.Peak()) / 1e6, m.Descriptors()}
}

// A node is an embedded one in a process of its own, with default options.
type node struct {
	*process
	dir  string
	last answer
}

// startNode starts a node in the subdirectory id. With listen it is reached on a port of the system's choice.
func (r *run) startNode(ctx context.Context, id string, listen bool, seeds ...string) (*node, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	p, err := startProcess(ctx, os.Stderr, []string{nodeVariable + "=1"}, self)
	if err != nil {
		return nil, err
	}
	n := &node{process: p, dir: filepath.Join(r.dir, id)}
	o := command{Op: "open", Dir: n.dir, ID: id, Seeds: seeds}
	if listen {
		o.Listen = "127.0.0.1:0"
	}
	if err := n.do(o); err != nil {
		n.kill()
		return nil, err
	}
	return n, nil
}

// do has the node obey an order, and leaves the answer in last.
func (n *node) do(o command) error {
	n.last = answer{}
	if n.in.Encode(o) != nil || n.out.Decode(&n.last) != nil {
		return fmt.Errorf("%s: %w", o.Op, errProcessExited)
	}
	if n.last.Err != "" {
		return fmt.Errorf("%s: %s", o.Op, n.last.Err)
	}
	return nil
}

// totalCPU is what some nodes have used together.
func totalCPU(nodes ...*node) (sum time.Duration) {
	for _, n := range nodes {
		sum += n.usage().cpu
	}
	return sum
}
