package simulation

import (
	"slices"
	"strings"
	"testing"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/defences"
)

// TestSimRaceDefences: with one rule of the ballots switched off, a promise is broken that the same
// seed keeps with the rule. The search begins with a seed that was known to show that.
func TestSimRaceDefences(t *testing.T) {
	if defences.Switch("Seal") == nil {
		t.Skip("go test -tags=invariants runs it: a rule is switched off")
	}
	races := among(kvstore.Strong, "pause", "skewed clock")
	for _, bug := range []struct {
		rule  string
		world func(dice) world
		seed  uint64
	}{
		{"StrictBallots", races, 8},
		{"Votes", races, 11},
		{"Seal", races, 470},
		{"SealVersion", races, 66},
		{"ContestedReads", races, 35},
		{"Receipts", races, 6},
		{"PlainOnce", races, 16},
		{"Bases", races, 552},
		{"AgreedTime", among(kvstore.Strong, "wrong clock"), 4},
		{"LowSeals", among(kvstore.One, "crash", "split"), 1085},
		{"Beside", outbidding(kvstore.One, "add element"), 46},
		{"Renewal", outbidding(kvstore.One, "add element"), 26},
		{"LastRun", outbidding(kvstore.Quorum, "add element", "drain set"), 11},
	} {
		t.Run(bug.rule, func(t *testing.T) {
			requireMissed(t, bug.rule, bug.seed, func(uint64) func(dice) world { return bug.world })
		})
	}
}

// TestSimWideDefences is the same for the rules that only a wide world needs.
func TestSimWideDefences(t *testing.T) {
	if defences.Switch("Seal") == nil {
		t.Skip("go test -tags=invariants runs it: a rule is switched off")
	}
	for _, bug := range []struct {
		rule string
		seed uint64
	}{{"ExactNewer", 400}, {"SharedPhases", 89}, {"ComparedClock", 33}} {
		t.Run(bug.rule, func(t *testing.T) { requireMissed(t, bug.rule, bug.seed, everything) })
	}
}

// requireMissed looks for a seed that breaks a promise only without the rule.
func requireMissed(t *testing.T, rule string, from uint64, worldOf func(seed uint64) func(dice) world) {
	for seed := from; seed < from+500; seed++ {
		found := without(t, rule, seed, worldOf(seed))
		if len(found) > 0 && len(violations(t, seed, worldOf(seed))) == 0 {
			why, _, _ := strings.Cut(found[0].why, "\n")
			t.Logf("seed %d: %s: %s", seed, found[0].promise, why)
			return
		}
	}
	t.Error("no seed shows that the rule is missing")
}

func without(t *testing.T, rule string, seed uint64, draw func(dice) world) []violation {
	*defences.Switch(rule) = false
	defer func() { *defences.Switch(rule) = true }()
	return violations(t, seed, draw)
}

func violations(t *testing.T, seed uint64, draw func(dice) world) (found []violation) {
	simulate(t, seed, draw, func(s *sim) { found = s.judge() })
	return found
}

// among draws from the worlds in which calls race most: three nodes that lose messages, and all short
// calls of registers, at Quorum and one more level.
func among(level kvstore.Consistency, faultNames ...string) func(dice) world {
	return func(d dice) world {
		w := world{nodes: 3, replicas: 3, zones: 1, centres: 1, delay: 5 * time.Millisecond, loss: 0.01, duplicate: 0.05, clients: d.oneIn(3)}
		w.kinds, w.levels = []kind{register}, []kvstore.Consistency{kvstore.Quorum, level}
		w.calls = slices.DeleteFunc(slices.Clone(calls), func(c call) bool { return c.on != register || c.name == "scan" || c.name == "watch" })
		w.faults = slices.DeleteFunc(slices.Clone(faults), func(f fault) bool { return !slices.Contains(faultNames, f.name) })
		return w
	}
}

// outbidding draws from the worlds in which ballots lose most often: three distant nodes, holds that end at once,
// and some calls of counters or sets, at Quorum and one more level.
func outbidding(level kvstore.Consistency, callNames ...string) func(dice) world {
	return func(dice) world {
		w := world{nodes: 3, replicas: 3, zones: 3, centres: 1, delay: 5 * time.Millisecond, distance: 40 * time.Millisecond}
		w.calls = slices.DeleteFunc(slices.Clone(calls), func(c call) bool { return !slices.Contains(callNames, c.name) })
		w.kinds, w.levels = []kind{w.calls[0].on}, []kvstore.Consistency{kvstore.Quorum, level}
		w.width = width{hotKeys: true, readsOne: true, pushed: []string{"Holds"}}
		return w
	}
}
