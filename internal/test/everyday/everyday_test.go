//go:build system || invariants

package everyday

import (
	"cmp"
	"flag"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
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
	effort.SkipInRaceRun(t)
	for i, p := range patterns {
		for j, v := range variants {
			t.Run(fmt.Sprint(p.name, "/", v.name), func(t *testing.T) {
				// A plain "go test" runs each pattern once at its usual size, every other one through clients.
				if j != i%2 {
					effort.SkipInQuickRun(t)
				}
				// Under KVTEST_SIZE=torture the default of kvtest would be 100 seeds, which take hours.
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

		if effort.IsTortureRun() {
			w.runTrafficBeside(func() { time.Sleep(6 * time.Minute) }) // Slow calls are a problem only after minutes.
		}
		var statuses statusCount
		statuses.add(c)
		deploy := w.measure(func() { w.runTrafficBeside(func() { statuses.during(c, w.deploy) }) })
		c.T.Logf("statuses: %d, with a warning: %d", statuses.all, statuses.warned)
		c.T.Logf("deploy: %v", deploy)
		if limit := p.budget.p99 + cmp.Or(p.deployAllowance, callDeployAllowance); deploy.p99 > limit {
			c.T.Errorf("rolling deploy: the p99 is %v, and its budget is %v", deploy.p99, limit)
		}
	})
}

func (w *world) runTrafficBeside(work func()) {
	var traffic sync.WaitGroup
	defer traffic.Wait()
	done := make(chan struct{})
	defer close(done)
	traffic.Go(func() { w.sendUntil(w.pattern.load, done) })
	work()
}

// A statusCount counts the statuses of a healthy cluster, and those with a warning, which fail the test.
type statusCount struct{ all, warned int }

// add checks the status of each node that is ready. It ignores the expected conditions.
func (s *statusCount) add(c *kvtest.Cluster, expected ...string) {
	for _, n := range c.Running() {
		db := n.DB()
		if db == nil {
			continue
		}
		status, err := db.Status(c.T.Context())
		if err != nil || !status.Ready {
			continue // The node is stopping or starting.
		}
		s.all++
		// A hiccup of the simulated volumes makes a disk slow for a moment, which the status rightly reports.
		isAlarm := func(p kvstore.Problem) bool {
			return p.Condition != "slow-disk" && !slices.Contains(expected, p.Condition) && (p.Level >= slog.LevelWarn || p.Tolerable)
		}
		if slices.ContainsFunc(status.Problems, isAlarm) {
			s.warned++
			c.T.Errorf("%s raises a false alarm: %+v", status.NodeID, status.Problems)
		}
	}
}

// during checks the statuses while work runs. A member that work stops is rightly a warning.
func (s *statusCount) during(c *kvtest.Cluster, work func()) {
	var watcher sync.WaitGroup
	defer watcher.Wait()
	var isDone atomic.Bool
	defer isDone.Store(true)
	watcher.Go(func() {
		for ; !isDone.Load(); time.Sleep(probeInterval) {
			s.add(c, "member-down", "membership", "change-blocked", "links")
		}
	})
	work()
}

// Answers that depended on timing would differ between releases for no reason.
func TestAnswersDoNotDependOnTiming(t *testing.T) {
	effort.SkipInRaceRun(t)
	require.Equal(t, runSequences(t, *scenarioSeed, 1), runSequences(t, *scenarioSeed, 2))
}
