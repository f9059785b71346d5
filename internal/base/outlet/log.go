package outlet

import (
	"context"
	"fmt"
	"log/slog"
	"runtime/debug"
)

// Logger gives a logger whose lines reach l through an outlet. One that has an outlet keeps it, so
// that the parts of a process share one order and one count.
func Logger(l *slog.Logger) (*slog.Logger, *Outlet) {
	if h, ok := l.Handler().(queueingHandler); ok {
		return l, &h.log.Outlet
	}
	h := queueingHandler{recoveringHandler{l.Handler()}, new(logOutlet)}
	return slog.New(h), &h.log.Outlet
}

type logOutlet struct {
	Outlet
	dropsReported uint64 // how many of the dropped lines the reader knows of; only deliveries use it
}

type queueingHandler struct {
	next slog.Handler
	log  *logOutlet
}

func (h queueingHandler) Enabled(ctx context.Context, l slog.Level) bool {
	return h.next.Enabled(ctx, l)
}
func (h queueingHandler) WithAttrs(a []slog.Attr) slog.Handler {
	return queueingHandler{h.next.WithAttrs(a), h.log}
}
func (h queueingHandler) WithGroup(name string) slog.Handler {
	return queueingHandler{h.next.WithGroup(name), h.log}
}

func (h queueingHandler) Handle(ctx context.Context, r slog.Record) error {
	r, droppedBefore := r.Clone(), h.log.Dropped()
	h.log.Send(func() {
		if droppedBefore > h.log.dropsReported && h.next.Enabled(ctx, slog.LevelWarn) {
			gap := slog.NewRecord(r.Time, slog.LevelWarn, "kvstore: log lines were dropped, as their reader was slow or gone", 0)
			gap.Add("lines", droppedBefore-h.log.dropsReported)
			if h.next.Handle(ctx, gap) == nil {
				h.log.dropsReported = droppedBefore
			}
		}
		if h.next.Handle(ctx, r) != nil {
			h.log.dropped.Add(1)
		}
	})
	return nil
}

// Guard gives a logger that loses a line when the handler of l panics, and nothing else.
func Guard(l *slog.Logger) *slog.Logger {
	switch l.Handler().(type) {
	case recoveringHandler, queueingHandler:
		return l
	}
	return slog.New(recoveringHandler{l.Handler()})
}

// Tell calls a listener of the user. If that panics, the log says so and the caller goes on.
func Tell[Info any](log *slog.Logger, listener func(Info), info Info) {
	defer func() {
		if p := recover(); p != nil {
			log.Error("an event listener has panicked", "event", info, "panic", p, "stack", string(debug.Stack()))
		}
	}()
	listener(info)
}

type recoveringHandler struct{ next slog.Handler }

// Enabled says yes after a panic, so that Handle gets its chance, or counts the line as lost.
func (g recoveringHandler) Enabled(ctx context.Context, l slog.Level) (enabled bool) {
	defer func() { enabled = recover() != nil || enabled }()
	return g.next.Enabled(ctx, l)
}

func (g recoveringHandler) Handle(ctx context.Context, r slog.Record) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("the log handler has panicked: %v", p)
		}
	}()
	return g.next.Handle(ctx, r)
}

func (g recoveringHandler) WithAttrs(a []slog.Attr) slog.Handler {
	return g.derive(func() slog.Handler { return g.next.WithAttrs(a) })
}

func (g recoveringHandler) WithGroup(name string) slog.Handler {
	return g.derive(func() slog.Handler { return g.next.WithGroup(name) })
}

// derive guards the handler that with gives, and stays with g if it panics.
func (g recoveringHandler) derive(with func() slog.Handler) (h slog.Handler) {
	defer func() {
		if recover() != nil {
			h = g
		}
	}()
	return recoveringHandler{with()}
}
