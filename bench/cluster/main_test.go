package main

import (
	"os"
	"testing"
)

// TestMain makes the test's own binary a node where the benchmark would.
func TestMain(m *testing.M) {
	if runAsNode() {
		return
	}
	os.Exit(m.Run())
}
