package sim

import (
	"flag"
	"fmt"
	"os"
	"runtime/debug"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"example.com/kvstore"
	"example.com/kvstore/internal/check"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/kvtest"
)

// Main runs a package's tests, fails if they leak a goroutine, and prints a summary of the simulations.
func Main(m *testing.M) {
	// Collect garbage less often: the heap is small, and each open file allocates a large buffer.
	debug.SetGCPercent(400)
	// Parallel tests mostly sleep, so they do not need a core each. The command line is parsed later and can
	// override this.
	if err := flag.Set("test.parallel", "12"); err != nil {
		panic(err)
	}
	flag.Func("without", "switch this `rule` of package defences off", disableRuleGlobally)
	goleak.VerifyTestMain(m, goleak.Cleanup(func(code int) {
		printSummary()
		os.Exit(code)
	}))
}

// Run runs a scenario on nodes that have just been started.
func Run(t *testing.T, seed uint64, o *kvtest.Options, scenario func(c *kvtest.Cluster)) {
	t.Helper()
	if strings.HasPrefix(t.Name(), "TestSim") {
		effort.SkipInRaceRun(t)
	}
	kvtest.Run(t, seed, o, func(c *kvtest.Cluster) {
		defer func() { recordRun(t, c) }()
		scenario(c)
	})
}

// RunWhenReady runs a scenario with seed 1, once the nodes are ready and see each other.
func RunWhenReady(t *testing.T, o *kvtest.Options, scenario func(t *testing.T, c *kvtest.Cluster)) {
	t.Helper()
	Run(t, 1, o, func(c *kvtest.Cluster) {
		c.Settle()
		scenario(c.T.(*testing.T), c)
	})
}

// A Scenario runs one simulation with the given seed and returns the violations in its history. set, if not nil,
// modifies each node's options.
type Scenario func(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation

// RunScenario runs scenario on a simulated cluster and returns the violations that it found.
func RunScenario(
	t *testing.T, seed uint64, o kvtest.Options, setOptions func(*kvstore.Options), scenario func(c *kvtest.Cluster) []check.Violation,
) (found []check.Violation) {
	each := o.Configure
	o.Configure = func(i int, o *kvstore.Options) {
		o.MaxRequest = time.Second
		if each != nil {
			each(i, o)
		}
		if setOptions != nil {
			setOptions(o)
		}
	}
	Run(t, seed, &o, func(c *kvtest.Cluster) { found = scenario(c) })
	return found
}

// CombineOptions returns a function that applies defaults and then override, which may be nil.
func CombineOptions(override, defaults func(*kvstore.Options)) func(*kvstore.Options) {
	return func(o *kvstore.Options) {
		defaults(o)
		if override != nil {
			override(o)
		}
	}
}

// RunAcrossSites runs test on a cluster with a round-trip time of 80 ms between nodes at different sites.
func RunAcrossSites(t *testing.T, o kvtest.Options, site func(node int) int, test func(c *kvtest.Cluster)) {
	o.MinDelay = 100 * time.Microsecond
	o.MaxDelay = 200 * time.Microsecond
	o.Stall = time.Minute
	o.Distance = func(a, b int) time.Duration {
		if site(a) == site(b) {
			return 0
		}
		return 40 * time.Millisecond
	}
	configure := o.Configure
	o.Configure = func(i int, opts *kvstore.Options) {
		opts.Seeds = nil
		opts.Expect = o.Nodes
		opts.MemoryBytes = 64 << 20
		for n := range o.Nodes {
			opts.Seeds = append(opts.Seeds, fmt.Sprintf("n%d:1", n))
		}
		configure(i, opts)
	}
	Run(t, 1, &o, func(c *kvtest.Cluster) {
		c.Settle()
		test(c)
	})
}
