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
	// A condition that returns after its end was logged must then be absent for minEndDelay before it ends again.
	// Each further return quadruples that time, up to maxEndDelay. This keeps flapping from flooding the log.
	minEndDelay = 10 * time.Second
	maxEndDelay = 10 * time.Minute
	// forgetAfter is how long a condition must be absent before its return no longer counts as flapping.
	forgetAfter = 30 * time.Minute
	// minUpdateInterval is the shortest time after which changed advice is logged.
	minUpdateInterval = 30 * time.Second
)

// A Log turns periodic observations of the current conditions into log lines. It is not safe for concurrent use.
type Log struct {
	Logger  *slog.Logger
	entries []*conditionHistory
}

// An conditionHistory is the recent history of one condition.
type conditionHistory struct {
	latest Condition
	// The condition is present since presentSince or absent since absentSince. The other time is zero.
	presentSince, absentSince time.Time
	// grace is the longest grace period observed since presentSince.
	grace    time.Duration
	endDelay time.Duration
	// open is nil unless the beginning has been logged, and the end has not.
	open *loggedIncident
}

// An loggedIncident lasts from the line that reports a condition to the line that reports its end.
type loggedIncident struct {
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
		isKnown := slices.ContainsFunc(l.entries, func(e *conditionHistory) bool { return e.latest.Is(c) })
		if !isKnown && c.Begin != "" {
			l.entries = append(l.entries, &conditionHistory{latest: c})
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
	l.entries = slices.DeleteFunc(l.entries, func(e *conditionHistory) bool {
		return !e.absentSince.IsZero() && now.Sub(e.absentSince) > forgetAfter
	})
}

func (l *Log) notePresent(now time.Time, e *conditionHistory) {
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
		e.open = &loggedIncident{began: e.presentSince, occurrences: 1}
	} else if !e.open.shouldLogAgain(now, level, advice) {
		return
	}
	e.open.loggedAt = now
	e.open.level = level
	e.open.advice = advice
	l.write(e, level, e.latest.Begin, "advice", advice)
}

// numberPattern matches counts, sizes and durations, but not the digits in a name such as n1.
var numberPattern = regexp.MustCompile(`\b\d[\w.µ]*`)

// shouldLogAgain reports whether the condition has become more severe, or its advice has changed in more than figures.
// The time between lines for changed advice doubles, since advice may flap too.
func (e *loggedIncident) shouldLogAgain(now time.Time, level slog.Level, advice string) bool {
	if level != e.level {
		return level > e.level
	}
	if advice == e.advice || now.Sub(e.loggedAt) < max(minUpdateInterval, e.loggedAt.Sub(e.began)) {
		return false
	}
	return numberPattern.ReplaceAllString(advice, "") != numberPattern.ReplaceAllString(e.advice, "")
}

func (l *Log) noteAbsent(now time.Time, e *conditionHistory) {
	if e.absentSince.IsZero() {
		e.absentSince = now
		e.presentSince = time.Time{}
	}
	if e.open == nil || now.Sub(e.absentSince) < e.endDelay {
		return
	}
	attrs := []any{"duration", e.absentSince.Sub(e.open.began).Round(time.Second)}
	if e.open.occurrences > 1 {
		attrs = append(attrs, "occurrences", e.open.occurrences)
	}
	l.write(e, slog.LevelInfo, e.latest.End, attrs...)
	e.open = nil
	e.endDelay = min(max(4*e.endDelay, minEndDelay), maxEndDelay)
}

func (l *Log) write(e *conditionHistory, level slog.Level, message string, details ...any) {
	attrs := []any{"condition", e.latest.Name}
	if e.latest.Member != "" {
		attrs = append(attrs, "member", e.latest.Member)
	}
	l.Logger.Log(context.Background(), level, "kvstore: "+message, append(attrs, details...)...)
}
