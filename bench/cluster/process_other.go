//go:build !unix

package main

import (
	"errors"
	"os/exec"
)

// setProcessGroup does nothing, because this platform has no process groups.
func setProcessGroup(*exec.Cmd) {}

func freeze(*exec.Cmd) error { return errors.New("only on Unix can a process be frozen") }
