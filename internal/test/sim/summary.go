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

// A ran is what the runs of one scenario add up to.
type ran struct {
	scenario      string // the test's name
	seeds, failed int
	calls         int
	virtual       time.Duration
}

// rans are those of all scenarios so far, in their order.
var rans struct {
	sync.Mutex
	all []ran
}

// simulated takes in a run that ends.
func simulated(t *testing.T, c *kvtest.Cluster) {
	name, _, _ := strings.Cut(t.Name(), "/")
	rans.Lock()
	defer rans.Unlock()
	i := slices.IndexFunc(rans.all, func(r ran) bool { return r.scenario == name })
	if i < 0 {
		i = len(rans.all)
		rans.all = append(rans.all, ran{scenario: name})
	}
	r := &rans.all[i]
	r.seeds++
	r.calls += len(c.History())
	r.virtual += c.Now()
	if c.T.Failed() {
		r.failed++
	}
}

// tellSimulated prints what was simulated, if tests print at all.
func tellSimulated() {
	if !testing.Verbose() || len(rans.all) == 0 {
		return
	}
	sum := ran{scenario: "all"}
	fmt.Printf("%-32s %6s %8s %14s %s\n", "scenario", "seeds", "calls", "virtual time", "seeds with violations")
	for _, r := range rans.all {
		sum.seeds = sum.seeds + r.seeds
		sum.failed = sum.failed + r.failed
		sum.calls = sum.calls + r.calls
		sum.virtual = sum.virtual + r.virtual
	}
	for _, r := range append(rans.all, sum) {
		fmt.Printf("%-32s %6d %8d %14v %d\n", r.scenario, r.seeds, r.calls, r.virtual.Round(time.Second), r.failed)
	}
}
