package main

import (
	"os"
	"testing"
)

// TestMain runs the test binary as a node if the benchmark started it as a child process.
func TestMain(m *testing.M) {
	if runAsNode() {
		return
	}
	os.Exit(m.Run())
}

// long skips a test that takes many seconds, unless KVTEST_SIZE is torture.
func long(t *testing.T) {
	if os.Getenv("KVTEST_SIZE") != "torture" {
		t.Skip("takes long; set KVTEST_SIZE=torture")
	}
}
