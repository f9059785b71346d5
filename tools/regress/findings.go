package main

import (
	_ "embed"
	"errors"
	"fmt"
	"io"
	"math"
	"regexp"
	"strings"
	"sync"

	"golang.org/x/mod/semver"
)

//go:embed intended.txt
var intendedText string

// An intendedDifference is one line of intended.txt.
type intendedDifference struct {
	release string // the last one with the old behaviour
	title   *regexp.Regexp
	reason  string
	// bound limits the growth of a figure of the traffic. It is nil for the other parts.
	bound *tolerance
}

func parseIntended(text string) (list []intendedDifference, err error) {
	for i, line := range strings.Split(text, "\n") {
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		intended, err := parseIntendedLine(line)
		if err != nil {
			return nil, fmt.Errorf("intended.txt:%d: %w", i+1, err)
		}
		list = append(list, intended)
	}
	return list, nil
}

func parseIntendedLine(line string) (d intendedDifference, err error) {
	fields := strings.Split(line, " | ")
	if len(fields) < 3 || len(fields) > 4 || !semver.IsValid("v"+fields[0]) || strings.TrimSpace(fields[2]) == "" {
		return d, errors.New(`want "release | pattern | reason", and for traffic also " | bound"`)
	}
	d.release = fields[0]
	d.reason = fields[2]
	if d.title, err = regexp.Compile("^(?:" + fields[1] + ")$"); err != nil {
		return d, err
	}
	hasBound := len(fields) == 4
	if hasBound != strings.HasPrefix(fields[1], trafficPrefix) {
		return d, errors.New(`a line for traffic, and no other, must end with a bound such as " | 1.5 times + 10"`)
	}
	if hasBound {
		d.bound = new(tolerance)
		_, err := fmt.Sscanf(fields[3], "%f times + %f\n", &d.bound.factor, &d.bound.amount)
		if isFinite := d.bound.factor+d.bound.amount < math.MaxFloat64; err != nil || !isFinite {
			return d, fmt.Errorf(`the bound is %q; write it like "1.5 times + 10"`, fields[3])
		}
	}
	return d, nil
}

// trafficPrefix begins the title of each finding that has figures.
const trafficPrefix = "traffic: "

// covers reports whether the line describes the finding, and allows its figures.
func (d intendedDifference) covers(found difference) bool {
	if !d.title.MatchString(found.title) {
		return false
	}
	if strings.HasPrefix(found.title, trafficPrefix) {
		return d.bound != nil && !d.bound.isExceeded(found.was, found.now)
	}
	return true
}

// findings prints regressions as they are found, and counts intended differences.
type findings struct {
	intended []intendedDifference

	mu struct {
		sync.Mutex
		out         io.Writer
		regressions int
		byReason    map[string]int
	}
}

// newFindings ignores the differences that the old release already had, so that they excuse nothing new.
func newFindings(out io.Writer, intended []intendedDifference, oldRelease string) *findings {
	f := &findings{}
	f.mu.out = out
	f.mu.byReason = map[string]int{}
	for _, difference := range intended {
		if semver.Compare("v"+oldRelease, "v"+difference.release) <= 0 {
			f.intended = append(f.intended, difference)
		}
	}
	return f
}

// excuse counts an intended difference, and reports whether d is one.
func (f *findings) excuse(d difference) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, difference := range f.intended {
		if difference.covers(d) {
			f.mu.byReason[difference.reason]++
			return true
		}
	}
	return false
}

// addSimulated reports the first of d and its successors that is not intended. The later ones may follow from it.
func (f *findings) addSimulated(part string, seed uint64, d *difference) {
	for ; d != nil; d = d.next {
		titled := *d
		titled.title = part + ": " + d.title
		if !f.excuse(titled) {
			f.report(titled.title, append(d.details, replayCommand(part, seed))...)
			return
		}
	}
}

func (f *findings) report(title string, details ...string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mu.regressions++
	fmt.Fprintln(f.mu.out, "WORSE", title)
	for line := range strings.Lines(strings.Join(details, "\n")) {
		fmt.Fprintln(f.mu.out, "     ", strings.TrimSuffix(line, "\n"))
	}
}

func (f *findings) summarize() (regressions int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, difference := range f.intended {
		if count := f.mu.byReason[difference.reason]; count > 0 {
			fmt.Fprintf(f.mu.out, "intended (%d): %s\n", count, difference.reason)
			delete(f.mu.byReason, difference.reason)
		}
	}
	fmt.Fprintln(f.mu.out, "regressions:", f.mu.regressions)
	if f.mu.regressions > 0 {
		fmt.Fprintln(f.mu.out, "Fix each, or list it in tools/regress/intended.txt and in docs/upgrading.md if it is intended.")
	}
	return f.mu.regressions
}
