package usage

import (
	"cmp"
	"math"
	"slices"
	"strings"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/report"
)

// A Query asks how much data is stored under Prefix. An estimate takes a single query. An exact count is paginated,
// and each query resumes at the token From.
type Query struct {
	Prefix report.Text
	Exact  bool
	From   uint64
}

// Validate returns an error if q is invalid.
func (q Query) Validate() error {
	if len(q.Prefix) > report.MaxNameBytes {
		return errs.Invalidf("a prefix of %d bytes; use at most %d", len(q.Prefix), report.MaxNameBytes)
	}
	return nil
}

// A QueryResult is the answer to one Query: either a complete estimate, or one page of an exact count.
type QueryResult struct {
	Counts
	report.Scope
	// Sampled is set if the counts are estimates.
	Sampled bool
	// Uncovered is the fraction of the cluster's partitions that were skipped because none of their owners
	// answered.
	Uncovered float64
	// Next is the token at which an exact count continues, or 0 at the end.
	Next uint64
}

// Collect builds a usage report by calling fetch for one page after another. The queries are stateless, so each may
// go to a different node. o may be nil.
func Collect(o *report.UsageOptions, fetch func(Query) (QueryResult, error)) (report.Usage, error) {
	o = cmp.Or(o, &report.UsageOptions{})
	q := Query{Prefix: report.Text(o.Prefix), Exact: o.Exact}
	if err := q.Validate(); err != nil {
		return report.Usage{}, err
	}
	u := report.Usage{Coverage: 1}
	tally := NewTally(q)
	for more := true; more; {
		part, err := fetch(q)
		if err != nil {
			return report.Usage{}, err
		}
		tally.Merge(part.Counts, 1)
		u.Exact = !part.Sampled
		u.Coverage -= part.Uncovered
		u.Restricted = u.Restricted || part.Restricted
		for _, m := range part.Missing {
			if !slices.ContainsFunc(u.Missing, func(known report.MissingMember) bool { return known.Node == m.Node }) {
				u.Missing = append(u.Missing, m)
			}
		}
		more = part.Next > q.From
		q.From = part.Next
		if o.Exact && o.Progress != nil {
			o.Progress(float64(cmp.Or(part.Next, math.MaxUint64)) / math.MaxUint64)
		}
	}
	fillReport(&u, tally.Counts())
	if !o.Exact && u.Other.Keys > 0 {
		// Some prefixes were evicted to save memory. A prefix that was evicted and then seen again has too low a
		// total, so the report is inexact even if all data was read.
		u.Exact = false
	}
	return u, nil
}

func fillReport(u *report.Usage, c Counts) {
	u.Total = c.Total
	u.Other = c.Dropped
	for _, g := range c.Groups {
		u.Largest = append(u.Largest, g.NamedSize)
	}
	u.Largest = keepLargest(u.Largest)
	u.Prefixes = splitOffLargestGroups(c.Prefixes, u.Largest)
	slices.SortStableFunc(u.Prefixes, func(a, b report.PrefixSize) int { return cmp.Compare(b.Bytes, a.Bytes) })
	for i := range u.Prefixes {
		if p := &u.Prefixes[i]; len(p.Prefix) > report.MaxNameBytes {
			p.Prefix = p.Prefix[:report.MaxNameBytes]
			p.Truncated = true
		}
	}
	u.Largest = append(u.Largest, c.Keys...)
	slices.SortFunc(u.Largest, compareLargestFirst)
}

// maxGroupRows is how many groups without a separator get their own rows. A row for each of many small groups would
// hide what they add up to.
const maxGroupRows = 10

// splitOffLargestGroups moves the largest groups out of the row of the empty prefix, into rows of their own.
func splitOffLargestGroups(rows []report.PrefixSize, largestFirst []report.NamedSize) []report.PrefixSize {
	rest := slices.IndexFunc(rows, func(p report.PrefixSize) bool { return p.Prefix == "" })
	if rest < 0 {
		return rows
	}
	limit := len(rows) + maxGroupRows
	for _, g := range largestFirst {
		if len(rows) == limit || g.Truncated || strings.ContainsAny(string(g.Group), "/:") {
			continue
		}
		if g.Bytes >= rows[rest].Bytes {
			// Nothing else is left in the row. In a sample, the group's estimate can even exceed it.
			rows[rest].Prefix = g.Group
			break
		}
		g.Keys = min(g.Keys, rows[rest].Keys)
		rows[rest].Keys -= g.Keys
		rows[rest].Bytes -= g.Bytes
		rows = append(rows, report.PrefixSize{Prefix: g.Group, Size: g.Size})
	}
	return rows
}
