package limits

import (
	"log/slog"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/lsm"
	"example.com/kvstore/lsm/vfs"
)

func TestNearHasHysteresis(t *testing.T) {
	var m Monitor
	var near []bool
	for _, used := range []int64{84, 86, 120, 81, 79, 84} {
		m.recordReadings([]ResourceUsage{{Resource: "disk", Used: used, Most: 100, Advice: "{Go|kvctl}"}})
		near = append(near, m.LatestUsage()[0].Near)
	}
	require.Equal(t, []bool{false, true, true, true, false, false}, near)
}

func TestProcess(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("needs /proc")
	}
	read := func(system vfs.FS) map[string]ResourceUsage {
		all := map[string]ResourceUsage{}
		for _, r := range (ResourceMeter{FS: vfs.OS, Dir: t.TempDir(), Engine: func() lsm.Metrics { return lsm.Metrics{} }, Watched: func() int64 { return 0 },
			System: system, MaxFiles: vfs.MaxFiles}).measureResources() {
			all[r.Resource] = r
		}
		return all
	}
	before := read(vfs.OS)
	require.Greater(t, before["memory"].Used, int64(100<<10))
	require.Less(t, before["memory"].Used, before["memory"].Most)
	for range 50 {
		f, err := vfs.OS.Open("gauges.go")
		require.NoError(t, err)
		defer f.Close()
	}
	require.InDelta(t, before["descriptors"].Used+50, read(vfs.OS)["descriptors"].Used, 10)

	none := read(vfs.Faulty(vfs.OS, func(vfs.Op) error { return vfs.ErrExhausted }))
	require.EqualValues(t, vfs.MaxFiles(), none["descriptors"].Used, "there is none left to count them with")
	require.NotContains(t, read(vfs.NewMem(1)), "descriptors")
}

// A page is also read while another caller loads the index. That says nothing about memory.
func TestIndexes(t *testing.T) {
	read := func(m lsm.Metrics) ResourceUsage {
		all := ResourceMeter{FS: vfs.NewMem(1), Engine: func() lsm.Metrics { return m },
			Watched: func() int64 { return 0 }}.measureResources()
		return all[slices.IndexFunc(all, func(r ResourceUsage) bool { return r.Resource == "indexes" })]
	}
	ample := read(lsm.Metrics{MetadataBytes: 100, CacheCapacity: 900, PageReads: 1})
	require.Equal(t, []int64{100, 750}, []int64{ample.Used, ample.Most})
	require.EqualValues(t, 2100, read(lsm.Metrics{MetadataBytes: 100, CacheCapacity: 900, LeftOutBytes: 2000}).Used)
}

func TestBudgetBeyondTheMachine(t *testing.T) {
	there := vfs.OS.Memory()
	if there == 0 {
		t.Skip("this system does not tell its memory")
	}
	for budget, warned := range map[int64]bool{there + 1: true, there: false} {
		var log strings.Builder
		life := run.NewLifecycle(run.Settings{Clock: time.Now, Logger: slog.New(slog.NewTextHandler(&log, nil))})
		var m Monitor
		m.Start(life, ResourceMeter{FS: vfs.NewMem(1), Engine: func() lsm.Metrics { return lsm.Metrics{} },
			Watched: func() int64 { return 0 },
			System:  vfs.OS, MaxFiles: vfs.MaxFiles, MemoryBytes: budget})
		life.Stop()
		require.Equal(t, warned, len(m.SetupProblems()) > 0)
		require.Equal(t, warned, strings.Contains(log.String(), "Options.MemoryBytes is more than the machine"), log.String())
	}
}

func TestAColdVolumeThatIsGone(t *testing.T) {
	var engine lsm.Metrics
	g := ResourceMeter{FS: vfs.NewMem(1), ColdDir: "/cold", Engine: func() lsm.Metrics { return engine }}
	require.NoError(t, g.verifyColdDirMounted(), "nothing is there yet")
	engine.ColdTables = 1
	require.ErrorContains(t, g.verifyColdDirMounted(), "mount its volume")
	require.NoError(t, g.FS.MkdirAll("/cold"))
	require.ErrorContains(t, g.verifyColdDirMounted(), "it is empty")
	require.NoError(t, g.FS.MkdirAll("/cold/tree"))
	require.NoError(t, g.verifyColdDirMounted())
}
