//go:build system || invariants

package nodetest

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/check"
	"example.com/kvstore/internal/test/clustercheck"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
)

// TestSimDoomstone: a delete that a fallback keeps for an owner comes late, in
// every order with the purge of that delete elsewhere and with a new value. The new
// value stays.
func TestSimDoomstone(t *testing.T) {
	effort.SkipInQuickRun(t)
	for _, order := range [][]string{
		{"reap", "create", "handoff"}, {"reap", "handoff", "create"}, {"create", "reap", "handoff"},
		{"create", "handoff", "reap"}, {"handoff", "reap", "create"}, {"handoff", "create", "reap"},
	} {
		t.Run(fmt.Sprint(order), func(t *testing.T) {
			sim.Run(t, 1, &kvtest.Options{Nodes: 4}, func(c *kvtest.Cluster) {
				sim.AwaitMembers(c, 4)
				c.Settle()
				key := sim.KeyOwnedBy(c.Node(0).DB(), "n0", "n1", "n2")
				sim.PutTestValue(c, 0, key, 1)
				c.Crash(2)
				time.Sleep(20 * time.Second)
				require.NoError(c.T, c.Node(0).Delete(ctx, key))
				time.Sleep(30 * time.Second)
				require.NotZero(c.T, c.Node(3).DB().Metrics().PendingHints)
				c.Stop(3)
				c.Restart(2)
				c.Settle()
				created := false
				for _, event := range order {
					switch event {
					case "reap":
						time.Sleep(sim.TwoRounds + 30*time.Second)
						require.Zero(c.T, sim.CompactAndCountTombstones(c))
					case "create":
						_, err := c.Node(2).Put(ctx, key, check.NewTestValue(key, 2, 80), kvstore.Replaces(kvstore.Version{}))
						require.NoError(c.T, err)
						created = true
					case "handoff":
						c.Restart(3)
						c.Settle()
						sim.AwaitHintsDelivered(c, time.Minute)
					}
					for i := range 3 {
						it, err := c.Node(i).Get(ctx, key)
						if !created {
							require.ErrorIs(c.T, err, kvstore.ErrNotFound)
							continue
						}
						require.NoError(c.T, err, "%s", event)
						require.Equal(c.T, string(check.NewTestValue(key, 2, 80)), string(it.Value))
					}
				}
				if order[2] != "create" {
					time.Sleep(sim.TwoRounds)
				}
				require.Empty(c.T, sim.ConvergenceViolations(c, clustercheck.Exchanged))
			})
		})
	}
}

// TestSimReachability: which node hears which is drawn at random, again and
// again. A call succeeds whenever its coordinator and a quorum hear each other, once
// that is known, and nothing that any call promised is broken.
func TestSimReachability(t *testing.T) {
	effort.SkipInQuickRun(t)
	sim.RunFewSeeds(t, 2, func(t *testing.T, seed uint64) {
		o := &kvtest.Options{Nodes: 5, Configure: func(_ int, o *kvstore.Options) { o.N, o.MaxRequest = 5, time.Second }}
		sim.Run(t, seed, o, func(c *kvtest.Cluster) {
			sim.AwaitMembers(c, 5)
			c.Settle()
			draw := rand.New(rand.NewPCG(seed, 11))
			epoch := c.Node(0).DB().Ring().Epoch()
			id, served := 0, 0
			for range 30 {
				var mutual [5]int // nodes that each one exchanges messages with, itself included
				var cut [5][5]bool
				share := draw.Float64() / 2
				for i := range 5 {
					for j := range 5 {
						if i != j && draw.Float64() < share {
							cut[i][j] = true
							c.Cut(i, j)
						}
					}
				}
				for i := range 5 {
					for j := range 5 {
						if !cut[i][j] && !cut[j][i] {
							mutual[i]++
						}
					}
				}
				time.Sleep(12 * time.Second) // detectors and connections have noticed
				for i := range 5 {
					id++
					key := fmt.Sprint("key", id%7)
					_, err := c.Node(i).Put(ctx, key, check.NewTestValue(key, id, 80))
					if mutual[i] >= 3 {
						served++
						require.NoError(c.T, err, "node %d hears %d", i, mutual[i])
					}
					_, _ = c.Node((i+1)%5).Get(ctx, key)
				}
				c.Heal()
				time.Sleep(sim.MaxRedialTime)
			}
			require.Greater(c.T, served, 30)
			c.Settle()
			require.Equal(c.T, epoch, c.Node(0).DB().Ring().Epoch())
			c.Check()
		})
	})
}

// TestSimClocks: clocks jump by an hour either way, drift by 5 % either way, and nodes
// stand still for 30 s, each of these on every seed, while clients write and delete.
// Nothing acknowledged is lost, nothing goes back, nothing deleted comes back.
func TestSimClocks(t *testing.T) {
	effort.SkipInQuickRun(t)
	sim.RunFewSeeds(t, 2, func(t *testing.T, seed uint64) {
		o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.MaxRequest = time.Second }}
		sim.Run(t, seed, o, func(c *kvtest.Cluster) {
			sim.AwaitMembers(c, 3)
			c.Settle()
			draw := rand.New(rand.NewPCG(seed, 12))
			w := &sim.RandomClients{C: c, Keys: 10, Nodes: []int{0, 1, 2}, ThinkTime: 100 * time.Millisecond}
			w.Start(4)
			defer w.Stop()
			faults := []func(i int){
				func(i int) { c.Skew(i, time.Hour) },
				func(i int) { c.Skew(i, -time.Hour) },
				func(i int) { c.Drift(i, 50_000) },
				func(i int) { c.Drift(i, -50_000) },
				func(i int) { c.Freeze(i, 30*time.Second) },
			}
			for _, f := range draw.Perm(len(faults)) {
				i := draw.IntN(3)
				faults[f](i)
				time.Sleep(40 * time.Second)
				c.Skew(i, 0)
				sim.CompactAndCountTombstones(c)
				time.Sleep(20 * time.Second)
			}
			w.Stop()
			require.Greater(c.T, w.OK[check.Put].Load(), int64(1000))
			time.Sleep(time.Hour) // what was stamped ahead does not spread before its time
			c.Settle()
			sim.AwaitConvergence(c, 5*time.Minute)
			c.Check()
		})
	})
}

// TestSimHappensBefore: one client writes in sequence, through one node after the
// other, plainly and with what its last write gave it, while one clock after the other is
// 10 s or an hour wrong, or drifts by 5 %, and all are as far apart as they may be. What it
// is told to be written is what it reads next, if it reads before it writes again: no
// write is lost below an earlier one.
func TestSimHappensBefore(t *testing.T) {
	effort.SkipInQuickRun(t)
	const writes = 8000
	sim.RunFewSeeds(t, 1, func(t *testing.T, seed uint64) {
		o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.MaxRequest = time.Second }}
		sim.Run(t, seed, o, func(c *kvtest.Cluster) {
			sim.AwaitMembers(c, 3)
			c.Settle()
			draw := rand.New(rand.NewPCG(seed, 13))
			bounds := func() {
				for i := range c.Nodes() {
					c.Skew(i, time.Duration(draw.Int64N(int64(480*time.Millisecond)))-240*time.Millisecond)
				}
			}
			faults := []func(i int){
				func(i int) { c.Skew(i, 10*time.Second) },
				func(i int) { c.Skew(i, -10*time.Second) },
				func(i int) { c.Skew(i, time.Hour) },
				func(i int) { c.Skew(i, -time.Hour) },
				func(i int) { c.Drift(i, 50_000) },
				func(i int) { c.Drift(i, -50_000) },
				func(int) {},
			}
			id, acknowledged, refused, unknown := 0, 0, 0, 0
			var keys [2]string // one is written plainly, one causally
			var last [2]kvstore.Version
			next := 0 // is to write
			write := func() {
				kind, node := id/2%2, c.Node(next)
				id++
				if next = draw.IntN(3); next != node.Index && draw.IntN(4) == 0 { // it hears nothing of this write
					c.Cut(node.Index, next)
					defer c.Heal()
				}
				if keys[kind] == "" {
					keys[kind], last[kind] = fmt.Sprint("key", id), kvstore.Version{}
				}
				key := keys[kind]
				var opts []kvstore.PutOption
				if kind == 1 {
					opts = append(opts, kvstore.Replaces(last[kind]))
				}
				v, err := node.Put(ctx, key, check.NewTestValue(key, id, 80), opts...)
				switch kvstore.OutcomeOf(err) {
				case kvstore.NotApplied:
					refused++
					return
				case kvstore.Unknown: // it may be seen or not from now on: leave the key
					unknown++
					keys[kind] = ""
					return
				}
				acknowledged++
				if last[kind] = v; draw.IntN(2) == 0 {
					return // unseen
				}
				for i := range 3 { // a node with a wrong clock may not answer
					it, err := c.Node((node.Index+1+i)%3).Get(ctx, key)
					if err == nil || errors.Is(err, kvstore.ErrNotFound) {
						require.Equal(c.T, string(check.NewTestValue(key, id, 80)), string(it.Value), "write %d of %s", id, key)
						return
					}
				}
				c.T.Errorf("no node reads %s", key)
			}
			for _, f := range draw.Perm(len(faults)) {
				bounds()
				faults[f](draw.IntN(3))
				for i := range writes / len(faults) {
					if i == writes/len(faults)/2 {
						bounds()
					}
					time.Sleep(time.Duration(draw.ExpFloat64() * float64(20*time.Millisecond)))
					write()
				}
			}
			c.T.Logf("%d writes acknowledged, %d refused, %d unknown, %d stamped again", acknowledged, refused, unknown, raisedTimestamps(c))
			require.Greater(c.T, acknowledged, writes/2)
			require.NotZero(c.T, raisedTimestamps(c))
			for i := range c.Nodes() {
				c.Skew(i, 0)
			}
			time.Sleep(time.Hour)
			c.Check()
		})
	})
}

// raisedTimestamps is how often the nodes stamped a write again, above another one.
func raisedTimestamps(c *kvtest.Cluster) (n uint64) {
	for _, node := range c.Nodes() {
		n += node.DB().Metrics().Restamps
	}
	return n
}

// TestSimHerd: all nodes are stopped and start at once, with many clients waiting.
// The first call succeeds within 10 s, and after a minute all is as before. What the
// nodes send each other besides is no more than exchanges at their steady pace.
func TestSimHerd(t *testing.T) {
	effort.SkipInQuickRun(t)
	t.Run("15 nodes", func(t *testing.T) {
		sim.RunFewSeeds(t, 1, func(t *testing.T, seed uint64) { herd(t, seed, 15, 1000) })
	})
	t.Run("50 nodes", func(t *testing.T) {
		if !effort.IsTortureRun() {
			t.Skip("takes a minute; set KVTEST_SIZE=torture")
		}
		herd(t, 1, 50, 10_000)
	})
}

func herd(t *testing.T, seed uint64, nodes, clients int) {
	const exchangeEvery, exchangeBytes = 5 * time.Second, 64 << 10
	sim.Run(t, seed, &kvtest.Options{Nodes: nodes}, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, nodes)
		c.Settle()
		for i := range 200 {
			sim.PutTestValue(c, i%nodes, fmt.Sprint("key", i), i)
		}
		for i := range nodes {
			c.Stop(i)
		}
		time.Sleep(time.Minute)
		start := c.Now()
		var starts sync.WaitGroup
		for i := range nodes {
			starts.Go(func() { c.Restart(i) })
		}
		starts.Wait()
		w := &sim.RandomClients{C: c, Keys: 200, ThinkTime: 5 * time.Second, First: 1}
		for i := range nodes {
			w.Nodes = append(w.Nodes, i)
		}
		w.Start(clients)
		defer w.Stop()
		time.Sleep(70 * time.Second)
		w.Stop()
		background := uint64(0)
		for _, n := range c.Nodes() {
			m := n.DB().Metrics()
			background += m.ExchangeBytes + uint64(m.PendingHintBytes)
		}
		bound := uint64(time.Duration(nodes) * (c.Now() - start) / exchangeEvery * exchangeBytes)
		first, p99 := c.Now(), []time.Duration(nil)
		for _, o := range c.History() {
			switch {
			case o.Outcome != check.Applied || o.Start < start:
			case o.Start >= start+time.Minute:
				p99 = append(p99, o.End-o.Start)
				fallthrough
			default:
				first = min(first, o.End)
			}
		}
		slices.Sort(p99)
		c.T.Logf("the first call succeeded after %v; the quantile 0.99 of %d calls a minute after is %v; %d bytes in the background, at most %d",
			first-start, len(p99), p99[max(len(p99)*99/100-1, 0)], background, bound)
		require.NotZero(c.T, background)
		require.Less(c.T, background, bound)
		sim.ReportViolations(c, clustercheck.LivenessViolations(c.History(), clustercheck.LivenessRequirements{Phases: []clustercheck.LivenessPhase{
			{Name: "10 s after the start", From: start, To: start + 10*time.Second, MinCalls: 100, MinSuccessRate: 0.01},
			{Name: "a minute after", From: start + time.Minute, To: start + 69*time.Second, MinCalls: 100, MinSuccessRate: 0.98, MaxLatency: 50 * time.Millisecond, Quantile: 0.99},
		}}))
		c.Check()
	})
}

// slowLogs is a cluster whose logs take no more than so many bytes a second, and one of
// them less.
type slowLogs struct {
	bandwidth int
	busy      [3]atomic.Int64 // nanoseconds
	slower    atomic.Int64    // how many times, the log of node 1
}

func (l *slowLogs) configure(i int, o *kvstore.Options) {
	o.MaxRequest = time.Second
	o.FS = vfs.Faulty(o.FS, func(op vfs.Op) error {
		// Zeros that a log writes ahead come once only: in pieces of 256 KiB, the last one up
		// to the end of the segment, which is that of a page.
		if op.Kind == vfs.OpWrite && strings.HasSuffix(op.Name, ".log") && op.Len != 256<<10 && (op.Off+op.Len)%(4<<10) != 0 {
			took := time.Duration(op.Len) * time.Second / time.Duration(l.bandwidth)
			l.busy[i].Add(int64(took))
			if i == 1 {
				took *= time.Duration(max(1, l.slower.Load()))
			}
			time.Sleep(took)
		}
		return nil
	})
}

// retryStorm has clients offer four fifths of what the logs can take, and try again, nearly
// at once, until they succeed. One log is ten times slower for 30 s. Goodput is as before
// 30 s after that, and there were hardly more attempts than calls, those of the nodes
// themselves included.
func retryStorm(c *kvtest.Cluster, logs *slowLogs) (found []check.Violation) {
	const (
		size   = 2000
		writes = 205 // a second
		reads  = writes
		ill    = 30 * time.Second
		retry  = 10 * time.Millisecond
	)
	sim.AwaitMembers(c, 3)
	c.Settle()
	var clients sync.WaitGroup
	var attempts atomic.Int64
	var over atomic.Bool
	var begun, done []time.Duration // when calls began and succeeded
	var mu sync.Mutex
	defer clients.Wait()
	defer over.Store(true)
	draw := rand.New(rand.NewPCG(c.Seed, 13))
	calls := 0
	most := func() int64 { return int64(calls + calls/5) }
	offer := func(d time.Duration) {
		for end := c.Now() + d; c.Now() < end && attempts.Load() <= 1000+most(); calls++ { // a storm takes hours to simulate
			id, key, node, read := calls, fmt.Sprint("key", draw.IntN(1000)), draw.IntN(3), draw.IntN(reads+writes) < reads
			begun = append(begun, c.Now())
			clients.Go(func() {
				for try := 0; try == 0 || !over.Load(); try++ {
					attempts.Add(1)
					var err error
					if n := c.Node((node + try) % 3); read {
						_, err = n.Get(ctx, key)
					} else {
						_, err = n.Put(ctx, key, check.NewTestValue(key, id<<8|try, size))
					}
					if err == nil || errors.Is(err, kvstore.ErrNotFound) {
						mu.Lock()
						done = append(done, c.Now())
						mu.Unlock()
						return
					}
					time.Sleep(retry) // a refusal takes no time
				}
			})
			time.Sleep(time.Duration(draw.ExpFloat64() * float64(time.Second) / (reads + writes)))
		}
	}
	in := func(events []time.Duration, from, to time.Duration) (n float64) {
		for _, at := range events {
			if at >= from && at < to {
				n++
			}
		}
		return n
	}
	good := func(from, to time.Duration) float64 { return in(done, from, to) / max(in(begun, from, to), 1) }
	load := func(d time.Duration) float64 {
		before := logs.busy[0].Load()
		offer(d)
		return float64(logs.busy[0].Load()-before) / float64(d)
	}
	offer(8 * time.Second) // the memory of the logs is new
	start := c.Now()
	offered := load(7 * time.Second)
	slow := c.Now()
	logs.slower.Store(10)
	hinting := load(ill)
	logs.slower.Store(0)
	well := c.Now()
	offer(40 * time.Second)
	over.Store(true)
	clients.Wait()
	var own, spare, yielded uint64 // what the nodes sent again, or besides
	for _, n := range c.Nodes() {
		m := n.DB().Metrics()
		own += m.Restamps + m.DigestMisses + m.Reruns
		spare += m.SpareReads
		yielded += m.HintsYielded
	}
	before, during, after := good(start, slow), good(slow, well), good(well+30*time.Second, well+40*time.Second)
	c.T.Logf("load %.2f, with hints %.2f; %d hints yielded; %d calls, %d attempts, and %d by the nodes; goodput %.2f before, %.2f while one log is slow, %.2f after",
		offered, hinting, yielded, calls, attempts.Load(), own, before, during, after)
	require.InDelta(c.T, 0.8, offered, 0.08)
	found = clustercheck.LivenessViolations(c.History(), clustercheck.LivenessRequirements{
		Phases: []clustercheck.LivenessPhase{
			{Name: "after", From: well + 30*time.Second, To: well + 39*time.Second, MinCalls: 1000, MinSuccessRate: 0.99, MaxLatency: 200 * time.Millisecond, Quantile: 0.99},
		},
		Peaks: []clustercheck.PeakAndLimit{
			{Name: "attempts", Value: attempts.Load(), Limit: most()},
			{Name: "attempts of the nodes themselves", Value: int64(own), Limit: int64(calls / 10)},
			{Name: "hedged reads", Value: int64(spare), Limit: int64(calls / 20)},
		},
	})
	if after < 0.95 {
		found = append(found, check.Violation{Rule: "K8", Why: fmt.Sprintf("goodput is %.2f", after)})
	}
	return found
}

// TestSimRetryStorm: see retryStorm.
func TestSimRetryStorm(t *testing.T) {
	effort.SkipInQuickRun(t)
	sim.RunFewSeeds(t, 1, func(t *testing.T, seed uint64) {
		logs := slowLogs{bandwidth: 512 << 10}
		sim.Run(t, seed, &kvtest.Options{Configure: logs.configure}, func(c *kvtest.Cluster) {
			sim.ReportViolations(c, retryStorm(c, &logs))
			c.Check()
		})
	})
}

// stormOfRetries is TestSimRetryStorm as a scenario.
func stormOfRetries(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	logs := slowLogs{bandwidth: 512 << 10}
	return sim.RunScenario(t, seed, kvtest.Options{Configure: logs.configure}, set, func(c *kvtest.Cluster) []check.Violation { return retryStorm(c, &logs) })
}

// TestSimRetryStormApart: clients that try again until they succeed meet a node that
// is slow for 30 s, and for 5 s no quorum. When all is well again, it is so at once.
func TestSimRetryStormApart(t *testing.T) {
	effort.SkipInQuickRun(t)
	sim.RunFewSeeds(t, 1, func(t *testing.T, seed uint64) {
		o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.MaxRequest = time.Second }}
		sim.Run(t, seed, o, func(c *kvtest.Cluster) {
			sim.AwaitMembers(c, 3)
			c.Settle()
			var clients sync.WaitGroup
			var over atomic.Bool
			leave := func() { over.Store(true); clients.Wait() }
			defer leave()
			for client := range 50 {
				clients.Go(func() {
					draw := rand.New(rand.NewPCG(seed, uint64(client)))
					ctx := kvtest.WithClient(ctx, client)
					for i := 0; !over.Load(); i++ {
						key := fmt.Sprint("key", draw.IntN(100))
						for try := 0; !over.Load(); try++ {
							_, err := c.Node(draw.IntN(3)).Put(ctx, key, check.NewTestValue(key, client<<30|i<<8|try, 80))
							if err == nil || errors.Is(err, kvstore.ErrClosed) {
								break
							}
						}
						time.Sleep(time.Duration(draw.ExpFloat64() * float64(200*time.Millisecond)))
					}
				})
			}
			time.Sleep(5 * time.Second)
			slow := c.Now()
			c.SlowDisk(1, 2*time.Second)
			c.Freeze(2, 5*time.Second)
			time.Sleep(30 * time.Second)
			c.SlowDisk(1, 0)
			well := c.Now()
			time.Sleep(15 * time.Second)
			leave()
			sim.ReportViolations(c, clustercheck.LivenessViolations(c.History(), clustercheck.LivenessRequirements{Phases: []clustercheck.LivenessPhase{
				{Name: "before", From: 0, To: slow, MinCalls: 100, MinSuccessRate: 0.99, MaxLatency: 50 * time.Millisecond, Quantile: 0.99},
				{Name: "after", From: well + 5*time.Second, To: well + 14*time.Second, MinCalls: 100, MinSuccessRate: 0.99, MaxLatency: 50 * time.Millisecond, Quantile: 0.99},
			}}))
			c.Check()
		})
	})
}
