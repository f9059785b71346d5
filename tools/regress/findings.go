package main

import (
	_ "embed"
	"fmt"
	"io"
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
}

func parseIntended(text string) (list []intendedDifference, err error) {
	for i, line := range strings.Split(text, "\n") {
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		fields := strings.Split(line, " | ")
		if len(fields) != 3 || !semver.IsValid("v"+fields[0]) || strings.TrimSpace(fields[2]) == "" {
			return nil, fmt.Errorf(`intended.txt:%d: want "release | pattern | reason"`, i+1)
		}
		title, err := regexp.Compile("^(?:" + fields[1] + ")$")
		if err != nil {
			return nil, fmt.Errorf("intended.txt:%d: %w", i+1, err)
		}
		list = append(list, intendedDifference{release: fields[0], title: title, reason: fields[2]})
	}
	return list, nil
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

// excuse counts an intended difference, and reports whether the title describes one.
func (f *findings) excuse(title string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, difference := range f.intended {
		if difference.title.MatchString(title) {
			f.mu.byReason[difference.reason]++
			return true
		}
	}
	return false
}

// add reports a difference as a regression, unless it is intended.
func (f *findings) add(title string, details ...string) {
	if f.excuse(title) {
		return
	}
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
