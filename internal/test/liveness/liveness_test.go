//go:build system || invariants

package liveness

import (
	"slices"
	"testing"

	"example.com/kvstore/internal/test/sim"
)

func TestMain(m *testing.M) { sim.Main(m) }

// sample lists the cells that run below the highest level of effort.
var sample = []string{
	"read-only_disk/one/30s",
	"hung_disk/one/30s",
	"unreadable_disk/all/30s",
	"no_new_files/single/30s",
	"cold_volume_away/all/30s",
	"deleted_logs/single/30s",
	"bad_sectors/one/30s",
	"cut_off_from_members/one/30s",
}

// TestSimLiveness runs the whole table with KVTEST_SIZE=torture, or if a flag selects seeds. Otherwise it runs a sample.
//
//	go test -tags=system -timeout 1h ./internal/test/liveness -run 'TestSimLiveness$' -kvtest.seeds 1
//	go test -tags=system ./internal/test/liveness -run 'TestSimLiveness$/hung_disk/one' -kvtest.seeds 3
func TestSimLiveness(t *testing.T) {
	runsAll := sim.ShouldRunAllSeeds()
	if !runsAll {
		t.Log("a sample of the cells; the others run with -kvtest.seeds 1")
	}
	for _, cell := range AllCells() {
		if runsAll || slices.Contains(sample, cell.String()) {
			cell.Run(t)
		}
	}
}
