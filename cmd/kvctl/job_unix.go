//go:build unix

package main

import (
	"context"
	"os"
	"os/exec"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// A job is the child command run by 'kvctl lock'. It gets its own process group, so that its children are stopped
// with it. A job that reads from the terminal must stay in the foreground process group instead.
type job struct {
	*exec.Cmd
	processes jobProcesses
	// watchdog is nil if the watchdog process could not be started.
	watchdog *watchdog
}

// newJob returns a job that runs cmd. variable is the NAME=VALUE environment entry that holds the lock's token.
func newJob(cmd *exec.Cmd, variable string, ttl time.Duration) *job {
	cmd.Env = append(os.Environ(), variable)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: !isForeground(os.Stdin)}
	return &job{Cmd: cmd, processes: jobProcesses{Variable: variable, TTL: ttl}}
}

// isForeground reports whether f is a terminal whose foreground process group is kvctl's.
func isForeground(f *os.File) bool {
	group, err := unix.IoctlGetInt(int(f.Fd()), unix.TIOCGPGRP)
	return err == nil && group == currentProcessGroup()
}

func currentProcessGroup() int {
	// Getpgid cannot fail for the calling process.
	group, _ := unix.Getpgid(0)
	return group
}

// interceptedSignals returns the signals that kvctl catches on behalf of the job.
func (j *job) interceptedSignals() []os.Signal {
	all := []os.Signal{syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGUSR1, syscall.SIGUSR2}
	if j.SysProcAttr.Setpgid {
		all = append(all, syscall.SIGTSTP)
	}
	return all
}

// start starts the watchdog and then the command. The caller must call stopWatchdog even if start fails.
func (j *job) start(out *output) error {
	var err error
	j.watchdog, err = startWatchdog()
	if err != nil {
		out.notef("the command will keep running without its lock if kvctl is killed, since its watchdog did not start: %v", err)
	}
	if err := j.Start(); err != nil {
		return err
	}
	j.processes.Command = j.Process.Pid
	j.processes.Group = j.Process.Pid
	if !j.SysProcAttr.Setpgid {
		j.processes.Group = currentProcessGroup()
	}
	if j.watchdog != nil {
		j.watchdog.watch(j.processes)
	}
	return nil
}

func (j *job) forwardSignal(s os.Signal) {
	switch {
	case s == syscall.SIGTSTP:
		// Drop SIGTSTP, which would suspend the lock renewals but not the job.
	case j.processes.hasOwnGroup():
		j.processes.sendSignal(s.(syscall.Signal))
	case s != syscall.SIGINT && s != syscall.SIGQUIT:
		// The terminal sends SIGINT and SIGQUIT to both processes, so forward only other signals.
		_ = j.Process.Signal(s) // Signal fails only if the command has already exited.
	}
}

func (j *job) stop() { j.processes.stop() }

// stopWatchdog kills the watchdog process. It reports whether the watchdog had already begun to terminate the job.
func (j *job) stopWatchdog() (wasStopped bool) { return j.watchdog != nil && j.watchdog.stop() }

// jobProcesses identifies the processes that kvctl or its watchdog must stop. If the job shares kvctl's process
// group, these are the command and all processes in the group that inherited Variable, the environment entry with
// the lock's token.
type jobProcesses struct {
	Command, Group int
	Variable       string
	// TTL is the lock's time to live.
	TTL time.Duration
}

func (p jobProcesses) hasOwnGroup() bool { return p.Group == p.Command }

// stop sends SIGTERM to the processes, and SIGKILL to any that remain after a sixth of the TTL. A holder that
// cannot renew its lock gives up while a third of the TTL remains, so the processes are gone before the lock
// expires.
func (p jobProcesses) stop() {
	grace, cancel := context.WithTimeout(context.Background(), p.TTL/6)
	defer cancel()
	p.sendSignal(syscall.SIGTERM)
	for p.sendSignal(0) && sleepContext(grace, 20*time.Millisecond) {
	}
	p.sendSignal(syscall.SIGKILL)
}

// sendSignal sends s to the processes and reports whether it reached any.
func (p jobProcesses) sendSignal(s syscall.Signal) bool {
	if p.hasOwnGroup() && s != 0 {
		// Signaling the whole group also reaches a process that is just being started.
		return syscall.Kill(-p.Group, s) == nil
	}
	pids, ok := p.runningPIDs()
	switch {
	case ok:
	case p.hasOwnGroup():
		pids = []int{-p.Group}
	default:
		pids = []int{p.Command}
	}
	reached := false
	for _, pid := range pids {
		err := syscall.Kill(pid, s)
		reached = reached || err == nil
	}
	return reached
}

// shellExitCode returns the exit code as a shell reports it, which is 128+n after signal n.
func shellExitCode(exit *exec.ExitError) int {
	if status, ok := exit.Sys().(syscall.WaitStatus); ok && status.Signaled() {
		return 128 + int(status.Signal())
	}
	return exit.ExitCode()
}
