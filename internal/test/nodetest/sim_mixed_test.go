//go:build system || invariants

package nodetest

import (
	"maps"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/check"
	"example.com/kvstore/internal/test/clustercheck"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimMixed: clients on all nodes put, get and delete at Quorum while storms rage, with
// a quiet time after each, in which few call and the nodes bring each other what they
// missed; on clusters that differ in size, loss, and how busy they are. Whatever happened,
// the history must be one that the promises allow, and all owners come to hold the same
// without being asked (I3).
//
//	go test -tags=system ./internal/test/nodetest -run TestSimMixed -kvtest.seeds 1000
func TestSimMixed(t *testing.T) {
	effort.SkipInQuickRun(t)
	const storms, storm, quiet = 2, 8 * time.Second, 75 * time.Second
	var tally tally
	sim.ManySeeds(t, 12, func(t *testing.T, seed uint64) {
		o := &kvtest.Options{
			Nodes:     3 + int(seed%5),
			Loss:      []float64{0, 0, 0.01, 0.05}[seed%4],
			Duplicate: []float64{0, 0.01, 0.1}[seed%3],
			LoseDisks: seed%2 == 0,
			Configure: func(_ int, o *kvstore.Options) {
				o.MaxRequest, o.SuspectAfter = 2*time.Second, []time.Duration{time.Second, 5 * time.Second}[seed/2%2]
				o.MemoryBytes = 1 << (20 + 2*(seed/3%2)) // with 1 MiB memtables of 128 KiB: some are flushed
			},
		}
		sim.Run(t, seed, o, func(c *kvtest.Cluster) {
			c.Ready()
			var phases []clustercheck.LivenessPhase
			w := &sim.RandomClients{C: c, Keys: 3 + int(seed%20), SingleWriterKeys: true}
			for i := range c.Nodes() {
				w.Nodes = append(w.Nodes, i)
			}
			// stay has n clients call while something happens.
			stay := func(n int, think time.Duration, p clustercheck.LivenessPhase, happens func()) {
				w.ThinkTime, p.From = think, c.Now()
				w.Start(n)
				defer w.Stop()
				happens()
				w.Stop()
				p.To = c.Now()
				phases = append(phases, p)
			}
			// Where one message in 20 is lost some calls take most of a second, and a
			// quarter of them have less.
			still := clustercheck.LivenessPhase{Name: "quiet", MinCalls: 20, MinSuccessRate: 0.75, MaxLatency: time.Second, Quantile: 0.95}
			think := []time.Duration{5 * time.Millisecond, 50 * time.Millisecond}[seed%2]
			for range storms {
				stay(4+int(seed%5), think, clustercheck.LivenessPhase{Name: "storm", MinCalls: 20, MinSuccessRate: 0.02}, func() {
					c.Storm(storm)
				})
				c.Settle()
				time.Sleep(sim.MaxRedialTime)
				stay(2, 2*time.Second, still, func() { time.Sleep(quiet) })
			}
			sim.ReportViolations(c, clustercheck.LivenessViolations(c.History(), clustercheck.LivenessRequirements{Phases: phases}))
			sim.AwaitDataRecovered(c, 2*time.Minute)
			sim.AwaitConvergence(c, 2*time.Minute) // before Check reads, which repairs
			sim.RepairUntilMerkleTreesAgree(c)
			c.Check()
			tally.add(c, phases)
		})
	})
	if tally.seeds >= 40 {
		for _, v := range clustercheck.LivenessViolations(nil, clustercheck.LivenessRequirements{RequiredEvents: tally.sometimes()}) {
			t.Error(v)
		}
		for name, least := range map[string]float64{"storm": 0.5, "quiet": 0.95} {
			if s := tally.success(name); s < least {
				t.Errorf("%s: %.3f of the calls succeeded, less than %v", name, s, least)
			}
		}
	}
	t.Logf("%d seeds: %+v", tally.seeds, tally.sometimes())
	t.Logf("%.3f of the calls in storms succeeded, %.3f in quiet times", tally.success("storm"), tally.success("quiet"))
}

// A tally adds up what the nodes did, over the seeds, since their latest start.
type tally struct {
	seeds                                         int
	raisedTimestamps, readRepairs, hedgedReads    uint64
	hints, exchanged, rounds, failures, recovered uint64
	faults                                        map[string]uint64
	calls, ok                                     map[string]float64 // by the name of the phase
}

func (s *tally) add(c *kvtest.Cluster, phases []clustercheck.LivenessPhase) {
	if s.seeds++; s.seeds == 1 {
		s.faults, s.calls, s.ok = map[string]uint64{}, map[string]float64{}, map[string]float64{}
		for _, fault := range []string{"crash", "lost disk", "stop", "flapping", "partition", "one-way cut", "skew", "drift", "slow disk", "blackout", "freeze"} {
			s.faults[fault] = 0
		}
	}
	for fault, n := range c.Faults() {
		s.faults[fault] += n
	}
	for _, o := range c.History() {
		for _, p := range phases {
			if o.Start >= p.From && o.Start < p.To {
				s.calls[p.Name]++
				if o.Outcome == check.Applied {
					s.ok[p.Name]++
				}
			}
		}
	}
	for _, n := range c.Nodes() {
		m := n.DB().Metrics()
		require.Zero(c.T, m.Missing, "%s lacked what all had proven to have", n.ID())
		s.raisedTimestamps += m.Restamps
		s.readRepairs += m.WriteBacks
		s.hedgedReads += m.SpareReads
		s.hints += m.HintsDelivered
		s.exchanged += m.ExchangedSent + m.ExchangedReceived
		s.rounds += m.Rounds
		s.recovered += m.Healed
		s.failures += m.FailedGets + m.FailedWrites
	}
}

// success is the share of a phase's calls that succeeded.
func (s *tally) success(phase string) float64 { return s.ok[phase] / s.calls[phase] }

// sometimes is what must not be zero after many seeds.
func (s *tally) sometimes() map[string]uint64 {
	all := map[string]uint64{
		"a write is stamped again": s.raisedTimestamps, "a read repairs": s.readRepairs, "a read asks one more owner": s.hedgedReads,
		"a hint arrives": s.hints, "an exchange brings something": s.exchanged, "a round ends": s.rounds, "a call fails": s.failures, "lost data comes back": s.recovered,
	}
	maps.Copy(all, s.faults)
	return all
}
