package clustercheck

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/check"
	"example.com/kvstore/vclock"
)

func TestWatched(t *testing.T) {
	const s = time.Second
	write := func(kind check.Kind, at time.Duration, value string, ttl time.Duration) check.Op {
		return check.Op{Key: "k", Kind: kind, Start: at, End: at + s, Strict: true, Value: []byte(value), Version: vclock.Dot{Stamp: uint64(at)}, TTL: ttl}
	}
	refused := write(check.Put, 5*s, "refused", 0)
	refused.Outcome = check.NotApplied
	read := write(check.Get, 12*s, "a", 0)
	read.Found, read.Version = true, vclock.Dot{Stamp: uint64(10 * s)}
	unknown := write(check.Put, 11*s, "unknown", 0)
	unknown.Outcome = check.Unknown
	history := []check.Op{refused, write(check.Put, 10*s, "a", 0), unknown, read, write(check.Put, 20*s, "b", 0), write(check.Delete, 30*s, "", 0),
		write(check.Put, 40*s, "brief", 5*s), write(check.Put, 43*s, "renewed", 10*s)}
	stored := func(at time.Duration, value string) WatchEvent {
		told := WatchEvent{Kind: Stored, At: at, Key: "k", Value: []byte(value)}
		for _, o := range history {
			if o.Kind == check.Put && string(o.Value) == value {
				told.Version = o.Version
			}
		}
		return told
	}
	gone := func(at time.Duration) WatchEvent { return WatchEvent{Kind: Gone, At: at, Key: "k"} }
	asOf := func(at time.Duration) WatchEvent { return WatchEvent{Kind: CaughtUp, At: at, AsOf: at} }

	require.Empty(t, WatchViolations(history, []WatchEvent{asOf(10 * s), stored(11*s, "a"), asOf(21 * s), gone(31 * s), asOf(35 * s),
		stored(44*s, "renewed"), {Kind: Began, At: 45 * s}, {Kind: Reset}, stored(46*s, "renewed"), asOf(53 * s), gone(53 * s), asOf(60 * s)}))
	for why, steps := range map[string][]WatchEvent{
		"no write has stored":  {stored(6*s, "refused")},
		"a later read":         {stored(11*s, "unknown")},
		"goes back to \"a\"":   {stored(21*s, "b"), stored(22*s, "a")},
		"goes back to \"b\"":   {stored(21*s, "b"), gone(31 * s), stored(32*s, "b")},
		"has nothing":          {asOf(12 * s)},
		"has \"a\" as of 22s":  {stored(11*s, "a"), asOf(22 * s)},
		"has \"b\" as of 32s":  {stored(21*s, "b"), asOf(32 * s)},
		"has \"b\" as of 33s":  {{Kind: Began, At: 33 * s}, stored(34*s, "b")},
		"which had expired":    {stored(44*s, "renewed"), asOf(55 * s)},
		"the end of \"a\"":     {stored(11*s, "a"), gone(15 * s)},
		"the end of \"brief\"": {stored(41*s, "brief"), gone(45 * s)},
		"has not told":         {gone(31 * s)},
		"that began at":        {{Kind: Began, At: 2 * s}, asOf(s)},
		"does not follow":      {{Kind: Stored, Key: "other"}},
	} {
		found := WatchViolations(history, steps)
		require.Len(t, found, 1, why)
		require.Contains(t, found[0].Why, why)
	}
}
