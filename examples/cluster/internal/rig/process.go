package rig

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"sync/atomic"
	"time"
)

// errPortTaken means that another process is using the node's port.
var errPortTaken = errors.New("the port is taken")

// A process is a child process that runs one node.
type process struct {
	cmd *exec.Cmd
	// in is the child's standard input. Closing it asks the child to exit.
	in io.Closer
	startupMessage
	killed  atomic.Bool
	stopped atomic.Bool
	// exited is closed once the child has exited and err is set.
	exited chan struct{}
	err    error
}

// startProcess starts a child with the configuration c and waits for its startup message. The child's log output is
// appended to the file named log.
func startProcess(ctx context.Context, c nodeConfig, log string) (*process, error) {
	ctx, cancel := context.WithTimeout(ctx, readyTimeout)
	defer cancel()
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	config, err := json.Marshal(c)
	if err != nil {
		return nil, err
	}
	logFile, err := os.OpenFile(log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return nil, err
	}
	// The child has its own handle for the log file.
	defer logFile.Close()
	cmd := exec.Command(self)
	cmd.Env = append(os.Environ(), configVariable+"="+string(config))
	cmd.Stderr = logFile
	cmd.SysProcAttr = childAttributes()
	in, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	p := &process{cmd: cmd, in: in, exited: make(chan struct{})}
	giveUp := context.AfterFunc(ctx, func() { _ = cmd.Process.Kill() })
	var hello startupMessage
	line, err := bufio.NewReader(out).ReadBytes('\n')
	if err == nil {
		err = json.Unmarshal(line, &hello)
	}
	giveUp()
	go func() {
		p.err = cmd.Wait()
		close(p.exited)
	}()
	switch {
	case ctx.Err() != nil:
		err = ctx.Err()
	case err != nil:
		err = fmt.Errorf("it did not start: %w", err)
	case hello.Taken:
		err = fmt.Errorf("%w: %s", errPortTaken, hello.Error)
	case hello.Error != "":
		err = errors.New(hello.Error)
	}
	if err != nil {
		p.kill()
		return nil, err
	}
	p.startupMessage = hello
	return p, nil
}

func (p *process) pid() int { return p.cmd.Process.Pid }

// kill ends the child with SIGKILL, so that it cannot clean up, and waits for it to exit.
func (p *process) kill() {
	// Set the flag first, so that any goroutine that sees the exit knows the cause.
	p.killed.Store(true)
	_ = p.cmd.Process.Kill()
	<-p.exited
	_ = p.in.Close()
}

// stop asks the child to end, and waits for it.
func (p *process) stop() error {
	if p.killed.Load() {
		return nil
	}
	p.stopped.Store(true)
	// A frozen child must be resumed before it can exit.
	_ = p.thaw()
	_ = p.in.Close()
	// The child has its own shutdown timeout. This timer kills a child that is stuck anyway.
	stuck := time.AfterFunc(2*shutdownTimeout, func() { _ = p.cmd.Process.Kill() })
	defer stuck.Stop()
	<-p.exited
	return p.err
}
