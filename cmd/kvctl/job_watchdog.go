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
	// watchdogName is the name under which this program is a watchdog. It lacks the word kvctl, so that
	// whoever kills kvctl by its name spares the watchdog.
	watchdogName = "lock-watchdog"
	// watchdogFiredMessage is what a watchdog prints before it stops a job.
	watchdogFiredMessage = "stopping\n"
)

// A watchdog branches off before main, which in the binary of the tests does not know its name.
func init() {
	if len(os.Args) == 1 && os.Args[0] == watchdogName {
		os.Exit(runWatchdog())
	}
}

// A watchdog is a second process that stops a job if kvctl cannot, because it was killed or stands still.
// Its input is the job's processes as JSON, and then heartbeats. The system closes that pipe however kvctl
// ends. The watchdog prints a line before it acts, so that a kvctl that runs again knows why its job ended.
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
	w.cmd.Args[0], w.cmd.Stdout = watchdogName, &w.output
	w.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // A signal to kvctl's whole group must miss it.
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

// watch names the job and begins the heartbeats. A write fails only if the watchdog has ended.
func (w *watchdog) watch(p jobProcesses) {
	_ = json.NewEncoder(w.input).Encode(p)
	w.heartbeats.Go(func() {
		for sleepContext(w.ctx, p.TTL/12) {
			_, _ = w.input.Write([]byte{'\n'})
		}
	})
}

// stop kills the watchdog, and reports whether it had begun to act.
func (w *watchdog) stop() bool {
	w.cancel()
	_ = w.cmd.Wait() // The error is that it was killed.
	w.heartbeats.Wait()
	return w.output.String() == watchdogFiredMessage
}

// runWatchdog is the watchdog's process. It returns the exit code.
func runWatchdog() int {
	// A service manager signals all processes of a service, and the output's reader may be dead.
	signal.Ignore(syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGUSR1, syscall.SIGUSR2, syscall.SIGPIPE)
	var p jobProcesses
	err := json.NewDecoder(os.Stdin).Decode(&p)
	if err != nil || p.Command <= 1 { // To kill(2), lower numbers mean whole groups or all processes.
		return 1
	}
	// A lock is renewed after a quarter of its TTL and lost after two thirds, so it lasts through this silence.
	waitForMissedHeartbeat(os.Stdin, p.TTL/12*5)
	fmt.Print(watchdogFiredMessage)
	p.stop()
	return 0
}

// waitForMissedHeartbeat returns when the input ends, or has brought nothing for as long as the limit.
func waitForMissedHeartbeat(input io.Reader, limit time.Duration) {
	silent, end := context.WithCancel(context.Background())
	timer := time.AfterFunc(limit, end)
	go func() { // It ends with the process.
		defer end()
		for beats := make([]byte, 64); ; timer.Reset(limit) {
			if _, err := input.Read(beats); err != nil {
				return
			}
		}
	}()
	<-silent.Done()
}
