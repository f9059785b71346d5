//go:build !unix

package main

import (
	"errors"
	"os/exec"
)

// confine does nothing: there are no process groups.
func confine(*exec.Cmd) {}

func freeze(*exec.Cmd) error { return errors.New("only on Unix can a process be frozen") }
