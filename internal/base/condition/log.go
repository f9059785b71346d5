package condition

import (
	"context"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"time"
)

const (
	// A condition that returns after its end was logged must then be absent for firstHold before it ends again.
	// Each further return quadruples that time, up to maxHold. This keeps flapping from flooding the log.
	firstHold = 10 * time.Second
	maxHold   = 10 * time.Minute
	// forgetAfter is how long a condition must be absent before its return no longer counts as flapping.
	forgetAfter = 30 * time.Minute
	// minUpdateInterval is the shortest time after which changed advice is logged.
	minUpdateInterval = 30 * time.Second
)

// A Log turns periodic observations of the current conditions into log lines. It is not safe for concurrent use.
type Log struct {
	Logger  *slog.Logger
	entries []*entry
}

// An entry is the recent history of one condition.
type entry struct {
	latest Condition
	// The condition is present since presentSince or absent since absentSince. The other time is zero.
	presentSince, absentSince time.Time
	// grace is the longest grace period observed since presentSince.
	grace time.Duration
	hold  time.Duration
	// open is nil unless the beginning has been logged, and the end has not.
	open *episode
}

// An episode lasts from the line that reports a condition to the line that reports its end.
type episode struct {
	began       time.Time
	occurrences int
	// These fields describe the last line that was logged.
	loggedAt time.Time
	level    slog.Level
	advice   string
}

// Observe logs how the current conditions differ from those of the earlier calls.
func (l *Log) Observe(now time.Time, current []Condition) {
	for _, c := range current {
		isKnown := slices.ContainsFunc(l.entries, func(e *entry) bool { return e.latest.Is(c) })
		if !isKnown && c.Begin != "" {
			l.entries = append(l.entries, &entry{latest: c})
		}
	}
	for _, e := range l.entries {
		if i := slices.IndexFunc(current, e.latest.Is); i >= 0 {
			e.latest = current[i]
			l.notePresent(now, e)
		} else {
			l.noteAbsent(now, e)
		}
	}
	l.entries = slices.DeleteFunc(l.entries, func(e *entry) bool {
		return !e.absentSince.IsZero() && now.Sub(e.absentSince) > forgetAfter
	})
}

func (l *Log) notePresent(now time.Time, e *entry) {
	if e.presentSince.IsZero() {
		e.presentSince = now
		e.absentSince = time.Time{}
		e.grace = 0
		if e.open != nil {
			e.open.occurrences++
		}
	}
	e.grace = max(e.grace, e.latest.Grace)
	age := now.Sub(e.presentSince)
	if age < min(e.grace, BriefGrace) {
		return
	}
	level := e.latest.Level
	if age < e.grace {
		level = slog.LevelInfo
	}
	advice := strings.TrimPrefix(e.latest.Advice.Error(), "kvstore: ")
	if e.open == nil {
		e.open = &episode{began: e.presentSince, occurrences: 1}
	} else if !e.open.needsUpdate(now, level, advice) {
		return
	}
	e.open.loggedAt = now
	e.open.level = level
	e.open.advice = advice
	l.write(e, level, e.latest.Begin, "advice", advice)
}

// figures matches counts, sizes and durations, but not the digits in a name such as n1.
var figures = regexp.MustCompile(`\b\d[\w.µ]*`)

// needsUpdate reports whether the condition has become more severe, or its advice has changed in more than figures.
// The time between lines for changed advice doubles, since advice may flap too.
func (e *episode) needsUpdate(now time.Time, level slog.Level, advice string) bool {
	if level != e.level {
		return level > e.level
	}
	if advice == e.advice || now.Sub(e.loggedAt) < max(minUpdateInterval, e.loggedAt.Sub(e.began)) {
		return false
	}
	return figures.ReplaceAllString(advice, "") != figures.ReplaceAllString(e.advice, "")
}

func (l *Log) noteAbsent(now time.Time, e *entry) {
	if e.absentSince.IsZero() {
		e.absentSince = now
		e.presentSince = time.Time{}
	}
	if e.open == nil || now.Sub(e.absentSince) < e.hold {
		return
	}
	attrs := []any{"duration", e.absentSince.Sub(e.open.began).Round(time.Second)}
	if e.open.occurrences > 1 {
		attrs = append(attrs, "occurrences", e.open.occurrences)
	}
	l.write(e, slog.LevelInfo, e.latest.End, attrs...)
	e.open = nil
	e.hold = min(max(4*e.hold, firstHold), maxHold)
}

func (l *Log) write(e *entry, level slog.Level, message string, details ...any) {
	attrs := []any{"condition", e.latest.Name}
	if e.latest.Member != "" {
		attrs = append(attrs, "member", e.latest.Member)
	}
	l.Logger.Log(context.Background(), level, "kvstore: "+message, append(attrs, details...)...)
}
