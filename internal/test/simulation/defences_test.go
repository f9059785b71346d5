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
// seed keeps with the rule. The search begins with a seed that was known to show that. Rules that few
// seeds show have a staged test in internal/coord or internal/cluster, or a scene in the search of internal/paxos.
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
		{"Receipts", races, 6},
		{"PlainOnce", races, 16},
		{"AgreedTime", among(kvstore.Strong, "wrong clock"), 4},
		{"Renewal", outbidding(kvstore.One, "add element"), 26},
		{"LastRun", outbidding(kvstore.Quorum, "add element", "drain set"), 11},
	} {
		t.Run(bug.rule, func(t *testing.T) {
			requireMissed(t, bug.rule, bug.seed, bug.world)
		})
	}
}

// requireMissed looks for a seed that breaks a promise only without the rule.
func requireMissed(t *testing.T, rule string, from uint64, draw func(dice) world) {
	for seed := from; seed < from+500; seed++ {
		found := without(t, rule, seed, draw)
		if len(found) > 0 && len(violations(t, seed, draw)) == 0 {
			why, _, _ := strings.Cut(found[0].why, "\n")
			t.Logf("seed %d: %s: %s", seed, found[0].promise, why)
			return
		}
	}
	t.Error("no seed shows that the rule is missing")
}

func without(t *testing.T, rule string, seed uint64, draw func(dice) world) []violation {
	defer defences.Off(rule)()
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
		w.width = width{hotKeys: true, readsOne: true, pushed: []string{"Leases"}}
		return w
	}
}
