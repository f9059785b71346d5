//go:build unix

package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"sync"
	"syscall"
	"time"
)

const (
	// watchdogName is the argv[0] that makes this binary run as a watchdog. It does not contain "kvctl", so that
	// killing kvctl by name spares the watchdog.
	watchdogName = "lock-watchdog"
	// watchdogFiredMessage is printed by the watchdog before it stops a job.
	watchdogFiredMessage = "stopping\n"
)

// init runs the watchdog if the process was started under watchdogName. Doing this in main would not work in test
// binaries, which have their own main.
func init() {
	if len(os.Args) == 1 && os.Args[0] == watchdogName {
		os.Exit(runWatchdog())
	}
}

// A watchdog is a separate process that stops a job if kvctl is killed or frozen. Its standard input carries the
// jobProcesses as JSON, followed by heartbeats. The OS closes that pipe no matter how kvctl exits. The watchdog
// prints a line before it stops the job, so that a resumed kvctl knows why the job ended.
type watchdog struct {
	cmd        *exec.Cmd
	input      io.WriteCloser
	output     bytes.Buffer
	heartbeats sync.WaitGroup
	ctx        context.Context
	cancel     context.CancelFunc
}

func startWatchdog() (*watchdog, error) {
	program, err := executablePath()
	if err != nil {
		return nil, err
	}
	w := &watchdog{}
	w.ctx, w.cancel = context.WithCancel(context.Background())
	w.cmd = exec.CommandContext(w.ctx, program)
	w.cmd.Args[0] = watchdogName
	w.cmd.Stdout = &w.output
	// Use a new session, so that signals to kvctl's process group do not reach the watchdog.
	w.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	w.input, err = w.cmd.StdinPipe()
	if err == nil {
		err = w.cmd.Start()
	}
	if err != nil {
		w.cancel()
		return nil, err
	}
	return w, nil
}

// watch sends the job's description to the watchdog and starts the heartbeats. Writes fail only if the watchdog has
// exited.
func (w *watchdog) watch(p jobProcesses) {
	_ = json.NewEncoder(w.input).Encode(p)
	w.heartbeats.Go(func() {
		for sleepContext(w.ctx, p.TTL/12) {
			_, _ = w.input.Write([]byte{'\n'})
		}
	})
}

// stop kills the watchdog and reports whether it had begun to stop the job.
func (w *watchdog) stop() bool {
	w.cancel()
	// Ignore the error, which only says that the watchdog was killed.
	_ = w.cmd.Wait()
	w.heartbeats.Wait()
	return w.output.String() == watchdogFiredMessage
}

// runWatchdog is the main function of the watchdog process. It returns the exit code.
func runWatchdog() int {
	// Ignore signals, because a service manager signals every process of a service. SIGPIPE occurs if kvctl has
	// died.
	signal.Ignore(syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGUSR1, syscall.SIGUSR2, syscall.SIGPIPE)
	var p jobProcesses
	err := json.NewDecoder(os.Stdin).Decode(&p)
	if err != nil || p.Command <= 1 {
		// Reject PIDs below 2, which would make kill(2) signal the wrong group or all processes.
		return 1
	}
	// Stop the job by the time the lock counts as lost, which is 2/3 of the TTL after its last renewal. That
	// renewal may have been 1/4 of the TTL before kvctl froze, which leaves 2/3 - 1/4 = 5/12 of the TTL.
	waitForMissedHeartbeat(os.Stdin, p.TTL/12*5)
	fmt.Print(watchdogFiredMessage)
	p.stop()
	return 0
}

// waitForMissedHeartbeat returns when input is closed or has been idle for the given limit.
func waitForMissedHeartbeat(input io.Reader, limit time.Duration) {
	silent, end := context.WithCancel(context.Background())
	timer := time.AfterFunc(limit, end)
	// This goroutine may run until the process exits.
	go func() {
		defer end()
		for beats := make([]byte, 64); ; timer.Reset(limit) {
			if _, err := input.Read(beats); err != nil {
				return
			}
		}
	}()
	<-silent.Done()
}
