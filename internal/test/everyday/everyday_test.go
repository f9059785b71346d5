//go:build system || invariants

package everyday

import (
	"cmp"
	"flag"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"

	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/kvtest"
)

var sample = flag.Int("sample", 1, "make about one in `n` of the runs of TestEveryday, chosen by the seed")

var variants = []variant{
	{name: "embedded/usual", scale: 1, partitions: 64},
	{name: "client/usual", scale: 1, partitions: 64, useClient: true},
	{name: "embedded/tenfold", scale: 10},
	{name: "client/tenfold", scale: 10, partitions: 64, useClient: true},
}

func TestEveryday(t *testing.T) {
	if testing.Short() {
		t.Skip("a simulation")
	}
	for i, p := range patterns {
		for j, v := range variants {
			t.Run(fmt.Sprint(p.name, "/", v.name), func(t *testing.T) {
				// A plain "go test" runs each pattern once at its usual size, every other one through clients.
				if j != i%2 {
					effort.SkipInQuickRun(t)
				}
				// Under KVSTORE_TORTURE the default of kvtest would be 100 seeds, which take hours.
				if !effort.IsAnyFlagSet("seed", "seeds") {
					runPattern(t, 1, p, v)
					return
				}
				kvtest.Seeds(t, 1, func(t *testing.T, seed uint64) {
					choice := rand.New(rand.NewPCG(seed, uint64(i*len(variants)+j)))
					if choice.IntN(*sample) != 0 {
						t.Skip("not in the sample of this seed")
					}
					runPattern(t, seed, p, v)
				})
			})
		}
	}
}

// runPattern measures the steady traffic of a pattern on a new cluster, and then its traffic during a rolling deploy.
func runPattern(t *testing.T, seed uint64, p pattern, v variant) {
	w := &world{variant: v, pattern: p, parameters: usualParameters(seed)}
	kvtest.Run(t, seed, w.clusterOptions(), func(c *kvtest.Cluster) {
		defer w.stop()
		w.start(c)

		steady := w.measure(w.runSteadyTraffic)
		c.T.Logf("steady: %v", steady)
		for _, excess := range steady.over(p.budget) {
			c.T.Errorf("steady traffic: %s", excess)
		}
		if w.workload.verify != nil {
			w.workload.verify()
		}

		deploy := w.measure(w.runTrafficDuringDeploy)
		c.T.Logf("deploy: %v", deploy)
		if limit := p.budget.p99 + cmp.Or(p.deployAllowance, callDeployAllowance); deploy.p99 > limit {
			c.T.Errorf("rolling deploy: the p99 is %v, and its budget is %v", deploy.p99, limit)
		}
	})
}

func (w *world) runTrafficDuringDeploy() {
	var traffic sync.WaitGroup
	defer traffic.Wait()
	deployed := make(chan struct{})
	defer close(deployed)
	traffic.Go(func() { w.sendUntil(w.pattern.load, deployed) })
	w.deploy()
}
