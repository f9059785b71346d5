package outlet

import (
	"context"
	"log/slog"
	"slices"
	"sync/atomic"
)

// DefaultLogger returns a logger that passes warnings and errors to slog.Default, and drops all other lines. It follows
// later calls of slog.SetDefault.
func DefaultLogger() *slog.Logger { return new(Redirect).Logger() }

// A Redirect is a destination for warnings and errors that can change after its logger was handed out. The zero value
// stands for slog.Default.
type Redirect struct {
	target atomic.Pointer[slog.Logger]
}

// Logger returns a logger that passes warnings and errors to r's current destination.
func (r *Redirect) Logger() *slog.Logger { return slog.New(lateHandler(r.handler)) }

// To makes l the destination.
func (r *Redirect) To(l *slog.Logger) { r.target.Store(l) }

func (r *Redirect) handler() slog.Handler {
	if l := r.target.Load(); l != nil {
		return l.Handler()
	}
	return slog.Default().Handler()
}

// A lateHandler looks up the real handler for each warning or error.
type lateHandler func() slog.Handler

func (h lateHandler) Enabled(ctx context.Context, l slog.Level) bool {
	return l >= slog.LevelWarn && h().Enabled(ctx, l)
}

func (h lateHandler) Handle(ctx context.Context, r slog.Record) error { return h().Handle(ctx, r) }

func (h lateHandler) WithAttrs(a []slog.Attr) slog.Handler {
	// Each handler takes ownership of the slice.
	return lateHandler(func() slog.Handler { return h().WithAttrs(slices.Clone(a)) })
}

func (h lateHandler) WithGroup(name string) slog.Handler {
	return lateHandler(func() slog.Handler { return h().WithGroup(name) })
}
