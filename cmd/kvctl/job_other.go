//go:build !unix

package main

import (
	"os"
	"os/exec"
	"time"
)

// A job is the command of 'kvctl lock'. Here it cannot be asked to end, only killed, and has no watchdog.
type job struct{ *exec.Cmd }

func newJob(cmd *exec.Cmd, variable string, _ time.Duration) *job {
	cmd.Env = append(os.Environ(), variable)
	return &job{cmd}
}

func (*job) interceptedSignals() []os.Signal { return []os.Signal{os.Interrupt} }
func (j *job) start(*output) error           { return j.Start() }
func (*job) forwardSignal(os.Signal)         {}                       // the console has sent it to both
func (j *job) stop()                         { _ = j.Process.Kill() } // it fails only if the command has ended
func (*job) stopWatchdog() (wasStopped bool) { return false }

func shellExitCode(exit *exec.ExitError) int { return exit.ExitCode() }
