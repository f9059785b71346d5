package main

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"example.com/kvstore"
	"example.com/kvstore/cmd/kvctl/internal/records"
)

const (
	// maxExamples is the maximum number of refused records that are listed as examples of one reason.
	maxExamples = 5
	// maxReasons limits how many reasons for refusal get their own summary. All further reasons share one summary.
	maxReasons   = 32
	otherReasons = "other reasons"
)

// reasonDetails matches the parts of a reason that vary between records: quoted text and numbers.
var reasonDetails = regexp.MustCompile(`"(\\.|[^"\\])*"|'(\\[^']*|.)'|\d+`)

// A refusalReport groups refused records by reason, so that its output stays short however many there are.
type refusalReport struct {
	summaries []*refusalSummary
	// last caches the summary that add used most recently, to avoid a search when a reason repeats.
	last *refusalSummary
}

// A refusalSummary describes the records that were refused for one reason.
type refusalSummary struct {
	// Reason is the message with which the first of these records was refused. pattern is Reason without its quoted
	// text and numbers. Refusals with the same pattern share a summary.
	Reason  string `json:"reason"`
	pattern string
	Count   int `json:"refused"`
	// Examples holds quoted keys, which may be shortened.
	Examples []string `json:"examples,omitempty"`
	// printed is the number of records that were reported individually.
	printed int
}

// add counts a refused record under its reason. The first maxExamples records for each reason serve as examples. If
// an example comes from a file, add also prints it immediately.
func (p *refusalReport) add(out *output, r *records.Refusal) {
	if p.last == nil || p.last.Reason != r.Reason {
		p.last = p.summaryFor(r.Reason)
	}
	s := p.last
	s.Count++
	if s.Count > maxExamples {
		return
	}
	if r.Key != "" || r.Line == 0 {
		s.Examples = append(s.Examples, quoteExampleKey(r.Key))
	}
	if r.Line > 0 {
		s.printed++
		out.printToStderr(r, r.Error())
	}
}

// quoteExampleKey quotes a key, and shortens it if it is long.
func quoteExampleKey(key string) string {
	const maxBytes = 120
	if len(key) > maxBytes {
		return kvstore.QuoteKey(key[:maxBytes]) + "..."
	}
	return kvstore.QuoteKey(key)
}

func quoteExampleKeys(keys []string) (quoted []string) {
	for _, key := range keys {
		quoted = append(quoted, quoteExampleKey(key))
	}
	return quoted
}

func (p *refusalReport) summaryFor(reason string) *refusalSummary {
	pattern := reasonDetails.ReplaceAllString(reason, "")
	if i := slices.IndexFunc(p.summaries, func(s *refusalSummary) bool { return s.pattern == pattern }); i >= 0 {
		return p.summaries[i]
	}
	if len(p.summaries) >= maxReasons && reason != otherReasons {
		return p.summaryFor(otherReasons)
	}
	s := &refusalSummary{Reason: reason, pattern: pattern}
	p.summaries = append(p.summaries, s)
	return s
}

// printSummaries prints one line for each reason whose records were not all reported individually.
func (p *refusalReport) printSummaries(out *output) {
	for _, s := range p.summaries {
		if s.Count == s.printed {
			continue
		}
		text := fmt.Sprintf("%d refused: %s", s.Count, s.Reason)
		if len(s.Examples) > 0 {
			text += "; for example " + strings.Join(s.Examples, ", ")
		}
		out.printToStderr(s, text)
	}
}
