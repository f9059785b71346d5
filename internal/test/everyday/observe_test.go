//go:build system || invariants

package everyday

import (
	"context"
	"encoding/json"
	"flag"
	"os"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
)

var (
	scenarioSeed = flag.Uint64("scenario", 1, "the `seed` from which the TestObserve tests draw their calls")
	timing       = flag.Uint64("timing", 0, "varies the timing of networks and disks in TestObserveTraffic")
	reportFile   = flag.String("report", "", "the `file` to which a TestObserve test writes its observation as JSON")
)

// A trafficReport is what tools/regress compares between releases. Less is better for each figure.
type trafficReport struct {
	Scenario   string
	FirstError string
	Figures    map[string]float64
}

// TestObserveTraffic runs the drawn scenario of a seed, and reports its figures.
func TestObserveTraffic(t *testing.T) {
	skipUnlessReporting(t)
	w, description := drawWorld(*scenarioSeed)
	t.Log(description)
	report := trafficReport{Scenario: description}
	kvtest.Run(t, *scenarioSeed+*timing<<48, w.clusterOptions(), func(c *kvtest.Cluster) {
		defer w.stop()
		w.start(c)
		report.Figures = w.observeTraffic()
	})
	if err := w.mu.firstError; err != nil {
		report.FirstError = err.Error()
	}
	writeReport(t, report)
}

func (w *world) observeTraffic() map[string]float64 {
	w.messages.Store(0)
	w.disks.operations.Store(0)
	w.disks.readBytes.Store(0)
	stopSampling := w.sampleDiskSpace()
	defer stopSampling()
	allocatedBefore := allocatedBytes()
	f := w.measure(func() {
		var traffic sync.WaitGroup
		defer traffic.Wait()
		traffic.Go(w.runSteadyTraffic)
		w.disturb()
	})
	return map[string]float64{
		"failures":                    float64(f.failures + w.mu.hastyFailures),
		"failures of patient callers": float64(f.failures),
		"median ms":                   float64(f.median) / float64(ms),
		"mean ms":                     float64(f.mean) / float64(ms),
		"p99 ms":                      float64(f.p99) / float64(ms),
		"messages":                    float64(w.messages.Load()),
		"disk operations":             float64(w.disks.operations.Load()),
		"bytes read":                  float64(w.disks.readBytes.Load()),
		"bytes written":               f.bytes * float64(f.requests),
		"allocated bytes":             float64(allocatedBytes() - allocatedBefore),
		"peak disk bytes":             float64(stopSampling()),
	}
}

// allocatedBytes counts all heap allocations of the process so far, including those of the simulated disks.
func allocatedBytes() uint64 {
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return stats.TotalAlloc
}

// sampleDiskSpace polls the disks of the first owners until stop is called, which returns the most that one has held.
func (w *world) sampleDiskSpace() (stop func() (peakBytes int64)) {
	var disks []*vfs.Mem
	for i := range owners {
		disks = append(disks, w.cluster.Node(i).Disk())
	}
	var peak int64
	var sampler sync.WaitGroup
	ctx, cancel := context.WithCancel(w.ctx)
	sampler.Go(func() {
		for ctx.Err() == nil {
			for _, disk := range disks {
				peak = max(peak, disk.Used())
			}
			time.Sleep(100 * ms)
		}
	})
	return func() int64 {
		cancel()
		sampler.Wait()
		return peak
	}
}

// TestObserveAnswers runs the sequences of a seed, and reports their answers.
func TestObserveAnswers(t *testing.T) {
	skipUnlessReporting(t)
	writeReport(t, runSequences(t, *scenarioSeed, *scenarioSeed))
}

func skipUnlessReporting(t *testing.T) {
	if *reportFile == "" {
		t.Skip("runs in make regress, or with -report")
	}
}

func writeReport(t *testing.T, report any) {
	text, err := json.MarshalIndent(report, "", "\t")
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(*reportFile, text, 0o600))
}
