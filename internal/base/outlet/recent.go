package outlet

import (
	"context"
	"log/slog"
	"slices"
	"sync"
)

// MaxRecentLines is how many warnings and errors a RecentLog keeps, and separately how many other lines. With
// separate limits, the many informational lines of a starting cluster cannot evict a warning.
const MaxRecentLines = 50

// A RecentLog keeps the most recent log lines of level Info and above in memory, even if the logger discards them.
// The zero value is ready to use.
type RecentLog struct {
	mu    sync.Mutex
	lines []slog.Record // the oldest first
}

// WrapLogger returns a logger that writes to l and also records its lines in the RecentLog.
func (j *RecentLog) WrapLogger(l *slog.Logger) *slog.Logger {
	return slog.New(recentLogHandler{next: l.Handler(), recent: j})
}

// Recent returns a copy of the retained log lines, oldest first.
func (j *RecentLog) Recent() []slog.Record {
	j.mu.Lock()
	defer j.mu.Unlock()
	lines := make([]slog.Record, len(j.lines))
	for i, r := range j.lines {
		lines[i] = r.Clone()
	}
	return lines
}

func (j *RecentLog) add(r slog.Record) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.lines = append(j.lines, r)
	alike := 0
	for i, line := range slices.Backward(j.lines) {
		if isWarningOrError(line) == isWarningOrError(r) {
			alike++
		}
		if alike > MaxRecentLines {
			j.lines = slices.Delete(j.lines, i, i+1)
			return
		}
	}
}

func isWarningOrError(r slog.Record) bool { return r.Level >= slog.LevelWarn }

// A recentLogHandler copies log lines to a RecentLog and passes them on to the next handler.
type recentLogHandler struct {
	next   slog.Handler
	recent *RecentLog
	attrs  []slog.Attr
}

func (h recentLogHandler) Enabled(ctx context.Context, l slog.Level) bool {
	return l >= slog.LevelInfo || h.next.Enabled(ctx, l)
}

func (h recentLogHandler) WithAttrs(a []slog.Attr) slog.Handler {
	return recentLogHandler{h.next.WithAttrs(a), h.recent, slices.Concat(h.attrs, a)}
}

// WithGroup implements slog.Handler. The group applies only to the wrapped handler, not to the lines kept in
// memory.
func (h recentLogHandler) WithGroup(name string) slog.Handler {
	return recentLogHandler{h.next.WithGroup(name), h.recent, h.attrs}
}

func (h recentLogHandler) Handle(ctx context.Context, r slog.Record) error {
	if r.Level >= slog.LevelInfo {
		// Convert the attributes to strings now, so that the stored line holds no references to objects that may
		// change or should be garbage collected.
		line := slog.NewRecord(r.Time, r.Level, r.Message, r.PC)
		add := func(a slog.Attr) bool {
			line.AddAttrs(slog.String(a.Key, a.Value.Resolve().String()))
			return true
		}
		for _, a := range h.attrs {
			add(a)
		}
		r.Attrs(add)
		h.recent.add(line)
	}
	if !h.next.Enabled(ctx, r.Level) {
		return nil
	}
	return h.next.Handle(ctx, r)
}
