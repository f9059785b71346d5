//go:build !linux

package main

import (
	"os"
	"os/exec"
)

func evictFromPageCache(*os.File) {}
func dieWithParent(*exec.Cmd)     {}
