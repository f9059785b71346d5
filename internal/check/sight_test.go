package check_test

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/check"
	"example.com/kvstore/vclock"
)

func TestVersionIsNoProofOfSight(t *testing.T) {
	// All puts go through one node, so each returned version covers the earlier puts.
	put := func(stamp uint64, value string, replaces vclock.Version) check.Op {
		dot := vclock.Dot{Stamp: stamp, Actor: 1}
		seen := vclock.Version{Past: vclock.History{V: []vclock.Dot{dot}}}
		return check.Op{Key: "cart", Kind: check.Put, Strict: true, Value: []byte(value), Version: dot, Seen: seen, Replaces: &replaces}
	}
	read := func(newest check.Op, others ...check.Op) check.Op {
		get := check.Op{Key: "cart", Strict: true, Found: true, Value: newest.Value, Version: newest.Version, Seen: newest.Seen}
		for _, o := range append(others, newest) {
			get.Siblings = append(get.Siblings, check.Sibling{Dot: o.Version, Value: o.Value})
		}
		return get
	}
	milk := put(1, "milk", vclock.Version{})
	tea := put(2, "tea", vclock.Version{})
	coffee := put(3, "coffee", tea.Seen)
	update := check.Op{Key: "cart", Kind: check.Put, Strong: true, Outcome: check.Unknown, Value: []byte("sugar"), Replaces: &milk.Seen}
	for name, test := range map[string]struct {
		between []check.Op
		isLost  bool
	}{
		"a put's version covers it":         {[]check.Op{tea}, true},
		"a read's version covers it":        {[]check.Op{tea, read(tea)}, true},
		"a failed Update has left no trace": {[]check.Op{update, tea}, true},
		"a read has returned it":            {[]check.Op{tea, read(tea, milk)}, false},
		"its writer has replaced it":        {[]check.Op{put(2, "tea", milk.Seen)}, false},
		"a failed Update has taken effect":  {[]check.Op{update, tea, read(tea, update)}, false},
		"an unrecorded call has deleted it": {[]check.Op{{Key: "cart", Version: tea.Version, Seen: tea.Seen}}, false},
		"the version's source is not known": {nil, false},
	} {
		history := slices.Concat([]check.Op{milk}, test.between, []check.Op{coffee})
		violations := check.DurabilityViolations(history, []check.Op{read(coffee)})
		require.Equal(t, test.isLost, len(violations) > 0, "%s: %v", name, violations)
	}
}
