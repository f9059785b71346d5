package main

import (
	"os"
	"runtime/pprof"
)

// profile ends a CPU profile, and begins one if it is given a file.
func profile(name string) error {
	if pprof.StopCPUProfile(); name == "" {
		return nil
	}
	f, err := os.Create(name)
	if err != nil {
		return err
	}
	return pprof.StartCPUProfile(f)
}
