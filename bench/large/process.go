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

// A usage is the resource usage of a process. Memory is in MB, and private excludes mapped files such as the
// executable.
type usage struct {
	cpu                     time.Duration
	resident, private, peak float64
	readGB, writtenGB       float64
	descriptors             int
}

// A process is a child process that is killed when its context is done.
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

// kill kills the process and waits for it to exit. It may be called more than once.
func (p *process) kill() {
	p.cmd.Process.Kill()
	p.cmd.Wait()
}

// usage returns the process's resource usage, or zeros if the process has exited. The next command sent to the
// process reports the exit.
func (p *process) usage() usage {
	m := meter.Process(p.cmd.Process.Pid)
	return usage{
		cpu:         m.CPU(),
		resident:    float64(m.Resident()) / 1e6,
		private:     float64(m.Anonymous()) / 1e6,
		peak:        float64(m.Peak()) / 1e6,
		readGB:      float64(m.DeviceRead()) / 1e9,
		writtenGB:   float64(m.DeviceWritten()) / 1e9,
		descriptors: m.Descriptors(),
	}
}

func (p *process) hasExited() bool { return meter.Process(p.cmd.Process.Pid).Resident() == 0 }

// A node is a child process that runs an embedded kvstore node with default options.
type node struct {
	*process
	dir  string
	last answer
}

// startNode starts a node in the subdirectory id.
func (r *run) startNode(ctx context.Context, id string) (*node, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	p, err := startProcess(ctx, os.Stderr, []string{nodeVariable + "=1"}, self)
	if err != nil {
		return nil, err
	}
	n := &node{process: p, dir: filepath.Join(r.dir, id)}
	if err := n.do(command{Op: "open", Dir: n.dir, ID: id}); err != nil {
		n.kill()
		return nil, err
	}
	return n, nil
}

// do sends a command to the node and stores the answer in n.last.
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
