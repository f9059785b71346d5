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

// A job is the command of 'kvctl lock'. It has a process group of its own, so that what it starts is
// stopped with it. But one that reads a terminal must stay in the group that has the terminal.
type job struct {
	*exec.Cmd
	processes jobProcesses
	watchdog  *watchdog // nil if it could not be started
}

// newJob makes a job of a command. variable gives it the lock's token, as NAME=VALUE.
func newJob(cmd *exec.Cmd, variable string, ttl time.Duration) *job {
	cmd.Env = append(os.Environ(), variable)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: !isForeground(os.Stdin)}
	return &job{Cmd: cmd, processes: jobProcesses{Variable: variable, TTL: ttl}}
}

// isForeground reports whether the file is the terminal of this process's group.
func isForeground(f *os.File) bool {
	group, err := unix.IoctlGetInt(int(f.Fd()), unix.TIOCGPGRP)
	return err == nil && group == currentProcessGroup()
}

func currentProcessGroup() int {
	group, _ := unix.Getpgid(0) // it cannot fail for the caller
	return group
}

// interceptedSignals are those that kvctl takes in the job's place.
func (j *job) interceptedSignals() []os.Signal {
	all := []os.Signal{syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGUSR1, syscall.SIGUSR2}
	if j.SysProcAttr.Setpgid {
		all = append(all, syscall.SIGTSTP)
	}
	return all
}

// start starts the watchdog and then the command. Whatever it returns, finish must follow.
func (j *job) start(out *output) error {
	var err error
	j.watchdog, err = startWatchdog()
	if err != nil {
		out.notef("the command will go on without its lock if kvctl is killed, since its watchdog did not start: %v", err)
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
	case s == syscall.SIGTSTP: // it would stop the renewals and not the job
	case j.processes.hasOwnGroup():
		j.processes.sendSignal(s.(syscall.Signal))
	case s != syscall.SIGINT && s != syscall.SIGQUIT: // the terminal has sent those to both
		_ = j.Process.Signal(s) // it fails only if the command has ended
	}
}

func (j *job) stop() { j.processes.stop() }

// stopWatchdog ends the watchdog, and reports whether that had begun to stop the job.
func (j *job) stopWatchdog() (wasStopped bool) { return j.watchdog != nil && j.watchdog.stop() }

// The processes of a job are what kvctl or its watchdog has to stop. In a group that the job shares with
// kvctl, they are the command and those that have inherited its variable.
type jobProcesses struct {
	Command, Group int
	Variable       string
	TTL            time.Duration // of the lock
}

func (p jobProcesses) hasOwnGroup() bool { return p.Group == p.Command }

// stop asks the processes to end, and kills those that are left after a sixth of the TTL. That is half
// of the time from the loss of a lock until another may have it.
func (p jobProcesses) stop() {
	grace, cancel := context.WithTimeout(context.Background(), p.TTL/6)
	defer cancel()
	p.sendSignal(syscall.SIGTERM)
	for p.sendSignal(0) && sleepContext(grace, 20*time.Millisecond) {
	}
	p.sendSignal(syscall.SIGKILL)
}

// sendSignal signals the processes, and reports whether there were any.
func (p jobProcesses) sendSignal(s syscall.Signal) bool {
	if p.hasOwnGroup() && s != 0 { // One call reaches even a process that is just being started.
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

// shellExitCode gives the exit code as a shell does.
func shellExitCode(exit *exec.ExitError) int {
	if status, ok := exit.Sys().(syscall.WaitStatus); ok && status.Signaled() {
		return 128 + int(status.Signal())
	}
	return exit.ExitCode()
}
