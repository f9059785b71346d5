//go:build !linux

package main

import (
	"errors"
	"os/exec"
)

func evict(string) error { return errors.ErrUnsupported }
func tie(*exec.Cmd)      {}
