package condition

import (
	"cmp"
	"context"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"time"
)

const (
	// To keep a flapping condition from flooding the log, its end is logged only after it has stayed absent for a
	// while. That delay is minEndDelay after the first recurrence, and quadruples with each further one, up to
	// maxEndDelay.
	minEndDelay = 10 * time.Second
	maxEndDelay = 10 * time.Minute
	// forgetAfter is how long a condition is remembered after it has ended. A recurrence within that time counts as
	// flapping.
	forgetAfter = 30 * time.Minute
	// minUpdateInterval is the minimum time before an ongoing condition is logged again because its advice has
	// changed.
	minUpdateInterval = 30 * time.Second
)

// A Log turns periodic observations of the current conditions into log lines. It is not safe for concurrent use.
type Log struct {
	Logger *slog.Logger
	// WasRemoved, if not nil, reports whether a node is no longer a member, which also ends its conditions.
	WasRemoved func(memberID string) bool
	entries    []*conditionHistory
}

// A conditionHistory records when one condition was recently observed and logged.
type conditionHistory struct {
	latest Condition
	// presentSince is when the condition appeared, and absentSince is when it disappeared. Only the more recent one
	// is set.
	presentSince, absentSince time.Time
	// grace is how long the condition may last before it is logged at its full severity. It is the largest
	// Condition.Grace reported since the condition appeared.
	grace    time.Duration
	endDelay time.Duration
	// open is set when the condition's beginning is logged, and cleared when its end is logged.
	open *loggedIncident
}

// A loggedIncident tracks a condition whose beginning has been logged, until its end is logged too.
type loggedIncident struct {
	began       time.Time
	occurrences int
	// These fields describe the last line that was logged.
	loggedAt time.Time
	level    slog.Level
	advice   string
}

// LogChanges takes the conditions that hold now, and logs those that have begun, changed or ended since earlier calls.
func (l *Log) LogChanges(now time.Time, current []Condition) {
	for _, c := range current {
		isKnown := slices.ContainsFunc(l.entries, func(e *conditionHistory) bool { return e.latest.IsSameAs(c) })
		if !isKnown && c.Begin != "" {
			l.entries = append(l.entries, &conditionHistory{latest: c})
		}
	}
	for _, e := range l.entries {
		if i := slices.IndexFunc(current, e.latest.IsSameAs); i >= 0 {
			e.latest = current[i]
			l.markConditionPresent(now, e)
		} else {
			l.markConditionAbsent(now, e)
		}
	}
	l.entries = slices.DeleteFunc(l.entries, func(e *conditionHistory) bool {
		return !e.absentSince.IsZero() && now.Sub(e.absentSince) > forgetAfter
	})
}

// PastGrace returns the current conditions that have outlasted their grace period.
func (l *Log) PastGrace(now time.Time) (all []Condition) {
	for _, e := range l.entries {
		if !e.presentSince.IsZero() && now.Sub(e.presentSince) >= e.grace {
			all = append(all, e.latest)
		}
	}
	return all
}

func (l *Log) markConditionPresent(now time.Time, e *conditionHistory) {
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
	l.write(e, level, cmp.Or(e.latest.LogMessage, e.latest.Begin), append([]any{"advice", advice}, e.latest.LogAttrs...)...)
}

// numberPattern matches counts, sizes and durations, but not the digits in a name such as n1.
var numberPattern = regexp.MustCompile(`\b\d[\w.µ]*`)

// shouldLogAgain reports whether an ongoing condition has become more severe or has new advice. Advice that differs
// only in its numbers is not new. New advice is logged with exponential backoff, in case it keeps changing.
func (e *loggedIncident) shouldLogAgain(now time.Time, level slog.Level, advice string) bool {
	if level != e.level {
		return level > e.level
	}
	if advice == e.advice || now.Sub(e.loggedAt) < max(minUpdateInterval, e.loggedAt.Sub(e.began)) {
		return false
	}
	return numberPattern.ReplaceAllString(advice, "") != numberPattern.ReplaceAllString(e.advice, "")
}

func (l *Log) markConditionAbsent(now time.Time, e *conditionHistory) {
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
	message := e.latest.End
	if id := e.latest.Member; id != "" && l.WasRemoved != nil && l.WasRemoved(id) {
		message = id + " was removed from the cluster"
	}
	l.write(e, slog.LevelInfo, message, attrs...)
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
