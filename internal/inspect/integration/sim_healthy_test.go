//go:build system || invariants

package integration_test

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/autoscale"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// A healthyScenario must raise no false alarm.
type healthyScenario struct {
	options kvtest.Options
	every   time.Duration // between two checks of the statuses
	run     func(*kvtest.Cluster)
	// killsMembers permits warnings about members that are down.
	killsMembers bool
	// stopsMembers permits the warnings in stopConditions.
	stopsMembers bool
}

// trendConditions are judged from a trend or a set-up, so that a healthy cluster could be mistaken for having them.
var trendConditions = []string{"certificate", "flapping", "zones", "calls-slow", "members-differ"}

// stopConditions follow from a member that stops as planned.
var stopConditions = []string{"member-down", "membership", "change-blocked", "links"}

func inThreeZones(i int, o *kvstore.Options) {
	recommendedSetUp(i, o)
	o.Zone = fmt.Sprint("zone", i%3)
}

func withoutVolumes(i int, o *kvstore.Options) {
	inThreeZones(i, o)
	o.Persistent = false
	if i >= 3 {
		o.Seeds = append(o.Seeds, "n3:1", "n4:1", "n5:1")
	}
}

// gossipRarely makes long scenarios cheaper.
func gossipRarely(o *kvstore.Options) {
	o.Partitions = 8
	o.GossipInterval = 5 * time.Second
	o.SuspectAfter = 30 * time.Second
}

func healthyScenarios() map[string]healthyScenario {
	bucket := new(kvtest.Bucket)
	// Regions are 150 to 300 ms apart.
	betweenRegions := func(perRegion int) func(from, to int) time.Duration {
		return func(from, to int) time.Duration {
			if from/perRegion == to/perRegion {
				return 0
			}
			return time.Duration(1+from/perRegion+to/perRegion) * 37500 * time.Microsecond
		}
	}
	return map[string]healthyScenario{
		"rolling deploy": {options: kvtest.Options{Configure: inThreeZones}, every: 250 * time.Millisecond,
			run: deployInPlace, stopsMembers: true},
		"rolling deploy with a standby": {options: kvtest.Options{Nodes: 4, Configure: inThreeZones}, every: 250 * time.Millisecond,
			run: deployInPlace, stopsMembers: true},
		"rolling deploy with an archive": {every: 250 * time.Millisecond, run: deployInPlace, stopsMembers: true,
			options: kvtest.Options{Configure: func(i int, o *kvstore.Options) {
				inThreeZones(i, o)
				o.Archive = &kvstore.Archive{Bucket: bucket, Unencrypted: true}
			}}},
		"rolling deploy without Owners": {every: 250 * time.Millisecond, run: deployInPlace, stopsMembers: true},
		"rolling deploy without volumes": {options: kvtest.Options{Nodes: 3, Spares: 3, Configure: withoutVolumes},
			every: 250 * time.Millisecond, run: deployNewInstances, stopsMembers: true},
		"three distant data centres": {every: 30 * time.Second, run: callAtAllLevels,
			options: kvtest.Options{Nodes: 9, Distance: betweenRegions(3), Configure: func(i int, o *kvstore.Options) {
				o.DataCenter = fmt.Sprint("centre", i/3)
				o.Read = kvstore.LocalQuorum
				o.Write = kvstore.LocalQuorum
				o.Partitions = 8
			}}},
		"three distant zones": {every: 30 * time.Second, run: callAtAllLevels,
			options: kvtest.Options{Distance: betweenRegions(1), Configure: inThreeZones}},
		"import": {every: 10 * time.Second, run: importInBatches,
			options: kvtest.Options{MinSync: 2 * time.Millisecond, MaxSync: 20 * time.Millisecond, Configure: inThreeZones}},
		"slow functions and a hot key": {every: 10 * time.Second, run: updateSlowly},
		"autoscaling": {options: kvtest.Options{Nodes: 6, Configure: withoutVolumes}, every: 2 * time.Second,
			run: scaleUpAndDown, stopsMembers: true},
		"certificates that live a day": {every: 10 * time.Minute,
			run: func(*kvtest.Cluster) { time.Sleep(effort.ChooseByLevel(time.Hour, 25*time.Hour, 73*time.Hour)) },
			options: kvtest.Options{Nodes: 1, Configure: func(_ int, o *kvstore.Options) {
				gossipRarely(o)
				// The first certificate is renewed within an hour, when a sixth of its life is left.
				o.TLS = renewedCertificates(day, 20*time.Hour, 19*time.Hour+30*time.Minute)
			}}},
		"two deploys an hour by killing": {every: 30 * time.Second, run: killEveryHalfHour, killsMembers: true,
			options: kvtest.Options{Nodes: 4, Configure: func(i int, o *kvstore.Options) {
				inThreeZones(i, o)
				gossipRarely(o)
			}}},
	}
}

func TestSimNoFalseAlarm(t *testing.T) {
	for name, s := range healthyScenarios() {
		t.Run(name, func(t *testing.T) {
			s.options.Stall = 2 * time.Minute
			sim.Run(t, 1, &s.options, func(c *kvtest.Cluster) {
				c.Settle()
				var statuses, warned int
				repeatDuring(1, s.every, func(int) {
					for _, status := range readyStatuses(c) {
						statuses++
						if s.check(c.T, status) {
							warned++
						}
					}
				}, func() { s.run(c) })
				require.Positive(c.T, statuses)
				c.T.Logf("statuses: %d, with a warning: %d", statuses, warned)
			})
		})
	}
}

func readyStatuses(c *kvtest.Cluster) (all []kvstore.Status) {
	for _, n := range c.Running() {
		if db := n.DB(); db != nil {
			if s, err := db.Status(ctx); err == nil && s.Ready {
				all = append(all, s)
			}
		}
	}
	return all
}

func (s healthyScenario) check(t testing.TB, status kvstore.Status) (hasWarning bool) {
	for _, p := range status.Problems {
		isWarning := p.Level >= slog.LevelWarn
		isExpected := s.killsMembers || (s.stopsMembers && slices.Contains(stopConditions, p.Condition))
		if slices.Contains(trendConditions, p.Condition) || (isWarning && !isExpected) {
			t.Errorf("%s raises a false alarm: %+v", status.NodeID, p)
		}
		hasWarning = hasWarning || isWarning
	}
	return hasWarning
}

// repeatDuring lets several goroutines repeat an action, with pauses, while work runs.
func repeatDuring(goroutines int, pause time.Duration, action func(round int), work func()) {
	running, stop := context.WithCancel(ctx)
	var all sync.WaitGroup
	defer all.Wait()
	defer stop()
	for range goroutines {
		all.Go(func() {
			for round := 0; running.Err() == nil; round++ {
				action(round)
				select {
				case <-running.Done():
				case <-time.After(pause):
				}
			}
		})
	}
	work()
}

func sleepPastSlowCallWindow() { time.Sleep(6 * time.Minute) }

// writeDuring writes through a client while work runs. It ignores the results, since the status is under test.
func writeDuring(c *kvtest.Cluster, work func()) {
	remote := c.Client(nil)
	repeatDuring(1, 200*time.Millisecond, func(round int) { _, _ = remote.Put(ctx, fmt.Sprint("k", round), nil) }, work)
}

func deployInPlace(c *kvtest.Cluster) {
	writeDuring(c, func() {
		for _, downtime := range []time.Duration{0, 2 * time.Second, 15 * time.Second} {
			for _, n := range c.Running() {
				require.NoError(c.T, n.DB().Shutdown(ctx))
				c.Stop(n.Index)
				time.Sleep(downtime)
				c.Restart(n.Index)
				c.Ready()
				time.Sleep(time.Second)
			}
		}
	})
}

func deployNewInstances(c *kvtest.Cluster) {
	writeDuring(c, func() {
		for i := range 3 {
			c.Restart(5 - i)
			c.Ready()
			time.Sleep(3 * time.Second)
			require.NoError(c.T, c.Node(i).DB().Shutdown(ctx))
			c.Retire(i)
			time.Sleep(3 * time.Second)
		}
	})
}

func callAtAllLevels(c *kvtest.Cluster) {
	db := c.Node(0).DB()
	levels := []kvstore.Consistency{kvstore.LocalQuorum, kvstore.Quorum, kvstore.All}
	repeatDuring(1, 2*time.Second, func(round int) {
		key := fmt.Sprint("k", round)
		_, err := db.Put(ctx, key, nil, kvstore.IfAbsent)
		assert.NoError(c.T, err)
		_, err = db.Get(ctx, key, kvstore.Strong)
		assert.NoError(c.T, err)
		_, err = db.Put(ctx, "plain", nil, levels[round%len(levels)])
		assert.NoError(c.T, err)
		_, err = db.Get(ctx, "plain", levels[round%len(levels)])
		assert.NoError(c.T, err)
	}, sleepPastSlowCallWindow)
}

// importInBatches writes more than fits into memory, in batches as kvctl does.
func importInBatches(c *kvtest.Cluster) {
	remote := c.Client(nil)
	random := rand.NewChaCha8([32]byte{})
	value := make([]byte, 500)
	repeatDuring(1, 3*time.Second, func(round int) {
		var b kvstore.Batch
		for i := range 500 {
			_, _ = random.Read(value) // It never fails.
			b.Put(fmt.Sprint(round, "/", i), value)
		}
		assert.NoError(c.T, remote.Apply(ctx, &b))
	}, sleepPastSlowCallWindow)
}

func updateSlowly(c *kvtest.Cluster) {
	repeatDuring(3, 2*time.Second, func(round int) {
		_, err := c.Node(round%3).DB().Update(ctx, "hot", updateAfter(400*time.Millisecond))
		assert.NoError(c.T, err)
	}, sleepPastSlowCallWindow)
}

func scaleUpAndDown(c *kvtest.Cluster) {
	policy := autoscale.Policy{Max: 5, Calls: autoscale.Band{Low: 1, High: 3}, Interval: time.Second,
		GrowAfter: 3 * time.Second, ShrinkAfter: 5 * time.Second, CoolDown: 3 * time.Second}
	time.Sleep(5 * time.Minute) // Zones are judged only among members that have run this long.
	scaling, stop := context.WithCancel(ctx)
	var scalers sync.WaitGroup
	defer scalers.Wait()
	defer stop()
	for _, n := range c.Running() {
		scalers.Go(func() { assert.NoError(c.T, autoscale.Run(scaling, n.DB(), policy, nil)) })
	}
	awaitOwners := func(want int) {
		sim.WaitUntil(c, 3*time.Minute, fmt.Sprint(want, " owners"), func() bool {
			s := statusOf(c)
			return s.Change == nil && len(slices.DeleteFunc(s.Members, func(m kvstore.MemberStatus) bool { return m.Weight == 0 })) == want
		})
	}
	repeatDuring(1, 50*time.Millisecond, func(round int) { sim.PutTestValue(c, 0, fmt.Sprint("k", round), round) }, func() { awaitOwners(5) })
	awaitOwners(3)
	time.Sleep(10 * time.Second)
}

// killEveryHalfHour spares the last node, which thus remembers every deploy.
func killEveryHalfHour(c *kvtest.Cluster) {
	for deploy := range effort.ChooseByLevel(3, 6, 12) {
		if deploy > 0 {
			time.Sleep(30*time.Minute - 3*25*time.Second)
		}
		for i := range 3 {
			time.Sleep(5 * time.Second)
			c.Crash(i)
			time.Sleep(5 * time.Second)
			c.Restart(i)
			time.Sleep(15 * time.Second)
		}
	}
	time.Sleep(time.Minute)
}
