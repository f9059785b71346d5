package sim

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"example.com/kvstore/kvtest"
)

// scenarioStats holds the totals of all runs of one scenario.
type scenarioStats struct {
	scenario      string // the test's name
	seeds, failed int
	calls         int
	virtual       time.Duration
}

// summary holds the totals of each scenario, in the order in which they first ran.
var summary struct {
	sync.Mutex
	all []scenarioStats
}

// recordRun adds a finished simulation to the summary.
func recordRun(t *testing.T, c *kvtest.Cluster) {
	name, _, _ := strings.Cut(t.Name(), "/")
	summary.Lock()
	defer summary.Unlock()
	i := slices.IndexFunc(summary.all, func(r scenarioStats) bool { return r.scenario == name })
	if i < 0 {
		i = len(summary.all)
		summary.all = append(summary.all, scenarioStats{scenario: name})
	}
	r := &summary.all[i]
	r.seeds++
	r.calls += len(c.History())
	r.virtual += c.Now()
	if c.T.Failed() {
		r.failed++
	}
}

// printSummary prints the totals of each scenario, if the tests run with -v.
func printSummary() {
	if !testing.Verbose() || len(summary.all) == 0 {
		return
	}
	sum := scenarioStats{scenario: "all"}
	fmt.Printf("%-32s %6s %8s %14s %s\n", "scenario", "seeds", "calls", "virtual time", "seeds with violations")
	for _, r := range summary.all {
		sum.seeds += r.seeds
		sum.failed += r.failed
		sum.calls += r.calls
		sum.virtual += r.virtual
	}
	for _, r := range append(summary.all, sum) {
		fmt.Printf("%-32s %6d %8d %14v %d\n", r.scenario, r.seeds, r.calls, r.virtual.Round(time.Second), r.failed)
	}
}
