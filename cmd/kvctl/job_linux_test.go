package main

import (
	"bufio"
	"io"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// A job at a terminal shares its group with kvctl and with the other commands of a pipeline.
func TestStopInASharedGroupReachesOnlyTheJob(t *testing.T) {
	neighbour := exec.Command("sleep", "600")
	neighbour.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	require.NoError(t, neighbour.Start())
	group := neighbour.Process.Pid
	defer syscall.Kill(-group, syscall.SIGKILL)

	const variable = tokenVariable + "=7"
	script := exec.Command("sh", "-c", `sh -c 'trap "echo tidy; exit" TERM; echo started; while :; do sleep 0.1; done'; echo done`)
	script.Env, script.SysProcAttr = append(script.Environ(), variable), &syscall.SysProcAttr{Setpgid: true, Pgid: group}
	pipe, err := script.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, script.Start())
	out := bufio.NewReader(pipe)
	_, err = out.ReadString('\n')
	require.NoError(t, err)

	// The script is a zombie until Wait, and must not make stop use up its grace of an hour.
	jobProcesses{Command: script.Process.Pid, Group: group, Variable: variable, TTL: 6 * time.Hour}.stop()
	rest, err := io.ReadAll(out)
	require.NoError(t, err)
	require.Equal(t, "tidy\n", string(rest))
	require.ErrorContains(t, script.Wait(), "terminated")
	require.NoError(t, neighbour.Process.Kill())
	require.ErrorContains(t, neighbour.Wait(), "killed")
}
