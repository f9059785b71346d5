package outlet

import (
	"context"
	"log/slog"
)

// Logger gives a logger whose lines reach l through an outlet. One that has an outlet keeps it, so
// that the parts of a process share one order and one count.
func Logger(l *slog.Logger) (*slog.Logger, *Outlet) {
	if h, ok := l.Handler().(handler); ok {
		return l, &h.log.Outlet
	}
	h := handler{guard{l.Handler()}, new(log)}
	return slog.New(h), &h.log.Outlet
}

type log struct {
	Outlet
	told uint64 // how many of the dropped lines the reader knows of; only deliveries use it
}

type handler struct {
	next slog.Handler
	log  *log
}

func (h handler) Enabled(ctx context.Context, l slog.Level) bool { return h.next.Enabled(ctx, l) }
func (h handler) WithAttrs(a []slog.Attr) slog.Handler           { return handler{h.next.WithAttrs(a), h.log} }
func (h handler) WithGroup(name string) slog.Handler             { return handler{h.next.WithGroup(name), h.log} }

func (h handler) Handle(ctx context.Context, r slog.Record) error {
	r, droppedBefore := r.Clone(), h.log.Dropped()
	h.log.Send(func() {
		if droppedBefore > h.log.told && h.next.Enabled(ctx, slog.LevelWarn) {
			gap := slog.NewRecord(r.Time, slog.LevelWarn, "kvstore: log lines were dropped, as their reader was slow or gone", 0)
			gap.Add("lines", droppedBefore-h.log.told)
			if h.next.Handle(ctx, gap) == nil {
				h.log.told = droppedBefore
			}
		}
		if h.next.Handle(ctx, r) != nil {
			h.log.dropped.Add(1)
		}
	})
	return nil
}
