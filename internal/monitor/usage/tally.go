// Package usage adds up keys and bytes by prefix, in bounded memory. It also finds the largest keys and key groups
// (see kvstore.Group). Members count their records in a Tally and send it as a QueryResult, and Collect merges the
// results into a report.
package usage

import (
	"cmp"
	"math"
	"slices"
	"strings"

	"example.com/kvstore/internal/monitor/activity"
	"example.com/kvstore/report"
)

const (
	// maxLargest is the length of a report's lists of the largest keys and the largest key groups.
	maxLargest = 100
	// maxSampledGroups is how many key groups a Tally keeps as candidates for the largest. It keeps more than a
	// report lists, because their ranking can change when the sampled sizes are extrapolated.
	maxSampledGroups = 1024
	// maxPrefixBytes limits the memory for a Tally's per-prefix totals, and allows about 5,000 short prefixes. Each
	// prefix counts as its length plus prefixOverhead.
	maxPrefixBytes = 384 << 10
	prefixOverhead = 64
	// maxExactPrefixBytes limits the memory for per-prefix totals when all keys are counted rather than sampled. It
	// allows about 100,000 prefixes. It matters only when results are merged, because a single member's scan stops
	// at the lower limit partPrefixBytes.
	maxExactPrefixBytes = 8 << 20
	// An exact count of keys is returned in pages. A member ends a page once its per-prefix totals use more than
	// partPrefixBytes of memory.
	partPrefixBytes = 1 << 20
)

// A Tally adds up key counts and bytes by prefix, and tracks the largest keys and key groups. To bound its memory,
// it drops the smallest entries whenever a list reaches twice its limit.
type Tally struct {
	keyPrefix   string
	total       report.Size
	prefixes    map[report.Text]*report.Size // totals by key prefix; very long prefixes are truncated
	prefixBytes int
	prefixLimit int
	dropped     report.Size // the total size of the prefixes that were evicted to save memory
	keys        []report.NamedSize
	minKeyBytes int64 // a key must be larger than this to enter the list of the largest keys
	// groups holds the sizes of key groups, in scan order. Small groups are dropped to save memory. The first and
	// last groups are always kept, because they may have more keys outside the scanned range.
	groups []KeyGroupSize
}

// A KeyGroupSize holds a key group's name and the total size of its scanned keys.
type KeyGroupSize struct {
	report.NamedSize
	// Range is the high 32 bits of the token (key hash), which all keys of the group share.
	Range uint32
}

// NewTally returns an empty Tally that counts the keys under q.Prefix.
func NewTally(q Query) *Tally {
	t := &Tally{keyPrefix: string(q.Prefix), prefixes: map[report.Text]*report.Size{}, prefixLimit: maxPrefixBytes}
	if q.Exact {
		t.prefixLimit = maxExactPrefixBytes
	}
	return t
}

// IsResultPageFull reports whether a member should stop counting and send its totals so far, because they use too much
// memory. An exact count cannot free memory by dropping a prefix: if more keys with that prefix followed, its total
// would be too low.
func (t *Tally) IsResultPageFull() bool { return t.prefixBytes > partPrefixBytes }

func addSize(sum *report.Size, s report.Size) {
	sum.Keys += s.Keys
	sum.Bytes += s.Bytes
}

// ScaleSize multiplies the keys and the bytes of s by factor.
func ScaleSize(s report.Size, factor float64) report.Size {
	return report.Size{Keys: int64(math.Round(float64(s.Keys) * factor)), Bytes: int64(math.Round(float64(s.Bytes) * factor))}
}

// Add counts a live key. weight is the number of keys of the same size that this key represents in a sample. Add
// does not retain the name's memory.
func (t *Tally) Add(token uint64, name report.Name, bytes, weight int64) {
	text := activity.KeyOrGroupName(name)
	rest, ok := strings.CutPrefix(string(text), t.keyPrefix)
	if !ok {
		return
	}
	size := report.Size{Keys: weight, Bytes: weight * bytes}
	addSize(&t.total, size)
	end := len(t.keyPrefix) + strings.IndexAny(rest, "/:") + 1
	t.addPrefix(text[:min(end, report.MaxNameBytes+1)], size)
	t.trackKeyIfAmongLargest(report.NamedSize{Name: name, Size: report.Size{Keys: 1, Bytes: bytes}})
	if name.Kind == report.GroupKey {
		whole := report.Name{Kind: report.Group, Group: name.Group}
		t.addKeyGroup(KeyGroupSize{report.NamedSize{Name: whole, Size: size}, uint32(token >> 32)})
	}
}

func (t *Tally) addPrefix(prefix report.Text, size report.Size) {
	if sum := t.prefixes[prefix]; sum != nil {
		addSize(sum, size)
		return
	}
	if t.prefixBytes > 2*t.prefixLimit {
		t.evictSmallestPrefixes()
	}
	t.prefixes[report.Text(strings.Clone(string(prefix)))] = new(size)
	t.prefixBytes += len(prefix) + prefixOverhead
}

// evictSmallestPrefixes drops the prefixes with the least data until the per-prefix totals fit their memory limit,
// and returns the remaining totals. A prefix is ranked by its share of all keys plus its share of all bytes.
func (t *Tally) evictSmallestPrefixes() []report.PrefixSize {
	rows := make([]report.PrefixSize, 0, len(t.prefixes))
	for prefix, size := range t.prefixes {
		rows = append(rows, report.PrefixSize{Prefix: prefix, Size: *size})
	}
	meanBytes := t.total.Bytes / max(t.total.Keys, 1)
	slices.SortFunc(rows, func(a, b report.PrefixSize) int {
		byShare := cmp.Compare(b.Bytes+b.Keys*meanBytes, a.Bytes+a.Keys*meanBytes)
		return cmp.Or(byShare, cmp.Compare(a.Prefix, b.Prefix))
	})
	for t.prefixBytes > t.prefixLimit {
		smallest := rows[len(rows)-1].Prefix
		addSize(&t.dropped, *t.prefixes[smallest])
		delete(t.prefixes, smallest)
		t.prefixBytes -= len(smallest) + prefixOverhead
		rows = rows[:len(rows)-1]
	}
	return rows
}

func compareLargestFirst(a, b report.NamedSize) int {
	if a.Bytes != b.Bytes {
		return cmp.Compare(b.Bytes, a.Bytes)
	}
	return a.Compare(b.Name)
}

func (t *Tally) trackKeyIfAmongLargest(key report.NamedSize) {
	if key.Bytes <= t.minKeyBytes {
		return
	}
	key.Name = activity.TruncatedCopy(key.Name)
	t.keys = append(t.keys, key)
	if len(t.keys) > 2*maxLargest {
		t.keys = keepLargest(t.keys)
		t.minKeyBytes = t.keys[maxLargest-1].Bytes
	}
}

func keepLargest(rows []report.NamedSize) []report.NamedSize {
	slices.SortFunc(rows, compareLargestFirst)
	return rows[:min(len(rows), maxLargest)]
}

func (t *Tally) addKeyGroup(g KeyGroupSize) {
	// Look for an existing entry for this key group. Its keys share the high bits of their tokens (g.Range), and
	// keys arrive in token order, so only the end of the list needs to be searched.
	text := g.Group[:min(len(g.Group), report.MaxNameBytes)]
	for i := len(t.groups) - 1; i >= 0 && t.groups[i].Range == g.Range; i-- {
		if t.groups[i].Group == text {
			addSize(&t.groups[i].Size, g.Size)
			return
		}
	}
	if len(t.groups) > 2*maxSampledGroups {
		t.keepLargestKeyGroups(maxSampledGroups)
	}
	g.Name = activity.TruncatedCopy(g.Name)
	t.groups = append(t.groups, g)
}

// keepLargestKeyGroups adds up the entries that belong to the same key group, and keeps only the largest key groups,
// up to limit. It also keeps those at both ends of the scanned range, which may have more keys outside the range.
func (t *Tally) keepLargestKeyGroups(limit int) {
	type keyGroupID struct {
		text  report.Text
		token uint32
	}
	indexes := map[keyGroupID]int{}
	merged := t.groups[:0]
	for _, g := range t.groups {
		id := keyGroupID{g.Group, g.Range}
		if i, ok := indexes[id]; ok {
			addSize(&merged[i].Size, g.Size)
		} else {
			indexes[id] = len(merged)
			merged = append(merged, g)
		}
	}
	if last := len(merged) - 1; last > limit+1 {
		slices.SortFunc(merged[1:last], func(a, b KeyGroupSize) int { return compareLargestFirst(a.NamedSize, b.NamedSize) })
		merged = slices.Delete(merged, limit+1, last)
	}
	t.groups = merged
}

// RefineKeyGroupSizeEstimates replaces the sampled sizes of the largest key groups with better estimates, which the
// given function supplies. It visits up to maxLargest groups, largest first, and discards the rest.
func (t *Tally) RefineKeyGroupSizeEstimates(refine func(KeyGroupSize) report.Size) {
	t.keepLargestKeyGroups(maxSampledGroups)
	slices.SortFunc(t.groups, func(a, b KeyGroupSize) int { return compareLargestFirst(a.NamedSize, b.NamedSize) })
	t.groups = t.groups[:min(len(t.groups), maxLargest)]
	for i, g := range t.groups {
		t.groups[i].Size = refine(g)
	}
}

// Counts holds a Tally's results in the form that is sent over the network.
type Counts struct {
	Total, Dropped report.Size
	Prefixes       []report.PrefixSize
	Keys           []report.NamedSize
	Groups         []KeyGroupSize
}

// Counts returns the tally's contents.
func (t *Tally) Counts() Counts {
	t.keepLargestKeyGroups(maxSampledGroups)
	prefixes := t.evictSmallestPrefixes()
	return Counts{t.total, t.dropped, prefixes, keepLargest(t.keys), t.groups}
}

// Merge adds c to the tally. To extrapolate from a sample, it multiplies all totals by scale. The sizes of
// individual keys are not scaled.
func (t *Tally) Merge(c Counts, scale float64) {
	addSize(&t.total, ScaleSize(c.Total, scale))
	addSize(&t.dropped, ScaleSize(c.Dropped, scale))
	for _, p := range c.Prefixes {
		t.addPrefix(p.Prefix, ScaleSize(p.Size, scale))
	}
	for _, key := range c.Keys {
		t.trackKeyIfAmongLargest(key)
	}
	for _, g := range c.Groups {
		g.Size = ScaleSize(g.Size, scale)
		t.addKeyGroup(g)
	}
}
