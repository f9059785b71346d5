//go:build !unix

package main

import (
	"os"
	"os/exec"
	"time"
)

// A job is the child command run by 'kvctl lock'. On non-Unix systems it has no watchdog, and can only be killed,
// not asked to exit.
type job struct{ *exec.Cmd }

func newJob(cmd *exec.Cmd, variable string, _ time.Duration) *job {
	cmd.Env = append(os.Environ(), variable)
	return &job{cmd}
}

func (*job) interceptedSignals() []os.Signal { return []os.Signal{os.Interrupt} }
func (j *job) start(*output) error           { return j.Start() }

// forwardSignal does nothing, because the console sends interrupts to both kvctl and the command.
func (*job) forwardSignal(os.Signal) {}

// stop kills the command. Kill fails only if the command has already exited.
func (j *job) stop()                         { _ = j.Process.Kill() }
func (*job) stopWatchdog() (wasStopped bool) { return false }

func shellExitCode(exit *exec.ExitError) int { return exit.ExitCode() }
