package check_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/check"
	"example.com/kvstore/vclock"
)

// TestExpiry: times are in seconds, and a write's stamp is its time.
func TestExpiry(t *testing.T) {
	call := func(kind check.Kind, at, stamp int) check.Op {
		o := check.Op{Key: "k", Kind: kind, Strict: true, Start: time.Duration(at) * time.Second}
		o.End = o.Start + time.Millisecond
		if stamp > 0 {
			o.Version = vclock.Dot{Stamp: uint64(stamp), Actor: 1}
		}
		return o
	}
	put := func(at int, value string, ttl time.Duration) check.Op {
		o := call(check.Put, at, at)
		o.Value, o.TTL = []byte(value), ttl*time.Second
		return o
	}
	found := func(at, stamp int, value string) check.Op {
		o := call(check.Get, at, stamp)
		o.Found, o.Value = true, []byte(value)
		return o
	}
	absent := func(at, stamp int) check.Op { return call(check.Get, at, stamp) }
	unknown := func(o check.Op) check.Op { o.Outcome, o.Version = check.Unknown, vclock.Dot{}; return o }
	refused := func(o check.Op) check.Op { o.Outcome, o.Version = check.NotApplied, vclock.Dot{}; return o }
	skewed := func(o check.Op) check.Op { o.Skew = 3 * time.Second; return o }
	beside := func(o check.Op) check.Op { o.Replaces = &vclock.Version{}; return o }

	for name, c := range map[string]struct {
		ops  []check.Op // the last is the final read
		rule string
	}{
		"expired":                        {[]check.Op{put(1, "a", 10), found(5, 1, "a"), absent(12, 1)}, ""},
		"expired and forgotten":          {[]check.Op{put(1, "a", 0), put(2, "b", 10), absent(60, 0)}, ""},
		"an unknown put has expired":     {[]check.Op{put(1, "a", 0), unknown(put(2, "b", 10)), absent(13, 2), absent(60, 0)}, ""},
		"renewed":                        {[]check.Op{put(1, "a", 10), put(9, "a", 10), found(15, 9, "a")}, ""},
		"early by a wrong clock":         {[]check.Op{skewed(put(1, "a", 10)), absent(9, 1), found(13, 1, "a")}, ""},
		"gone early":                     {[]check.Op{put(1, "a", 10), absent(9, 1)}, "K1"},
		"gone early, and seen to be":     {[]check.Op{put(1, "a", 10), absent(9, 1), absent(12, 1)}, "K4"},
		"lost early":                     {[]check.Op{put(1, "a", 10), absent(9, 0), absent(12, 0)}, "K2"},
		"its successor is lost":          {[]check.Op{put(1, "a", 1), put(5, "b", 0), absent(60, 0)}, "K1"},
		"its renewal is lost":            {[]check.Op{put(1, "a", 10), put(9, "a", 10), absent(15, 1)}, "K1"},
		"its sibling is lost":            {[]check.Op{beside(put(1, "a", 0)), beside(put(2, "b", 1)), absent(60, 0)}, "K1"},
		"a refused put explains nothing": {[]check.Op{put(1, "a", 0), refused(put(2, "b", 1)), absent(60, 0)}, "K1"},
		"what it replaced has come back": {[]check.Op{put(1, "a", 0), put(2, "b", 1), found(60, 1, "a")}, "K1"},
		"still there":                    {[]check.Op{put(1, "a", 10), found(12, 1, "a")}, "K6"},
		"still there beyond any clock":   {[]check.Op{skewed(put(1, "a", 10)), found(15, 1, "a")}, "K6"},
		"the longest TTL does not wrap":  {[]check.Op{put(1, "a", 9223372036), found(15, 1, "a")}, ""},
	} {
		last := len(c.ops) - 1
		violations := check.RunHistoryCheckers(c.ops[:last], c.ops[last:])
		if c.rule == "" {
			require.Empty(t, violations, name)
		} else {
			require.True(t, slices.ContainsFunc(violations, func(v check.Violation) bool { return v.Rule == c.rule }), "%s: %v", name, violations)
		}
	}
}
