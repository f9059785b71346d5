//go:build !linux

package main

import (
	"errors"
	"os/exec"
)

func evictFromPageCache(string) error { return errors.ErrUnsupported }
func dieWithParent(*exec.Cmd)         {}
