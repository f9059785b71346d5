//go:build system || invariants

package nodetest

import (
	"context"
	"log/slog"
	"runtime"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/bridge"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// A faultyHandler calls fail in the method that in names.
type faultyHandler struct {
	in   string
	fail func()
}

func (h faultyHandler) enter(method string) slog.Handler {
	if method == h.in {
		h.fail()
	}
	return h
}

func (h faultyHandler) Enabled(context.Context, slog.Level) bool { return h.enter("Enabled") != nil }
func (h faultyHandler) WithAttrs([]slog.Attr) slog.Handler       { return h.enter("WithAttrs") }
func (h faultyHandler) WithGroup(string) slog.Handler            { return h.enter("WithGroup") }

func (h faultyHandler) Handle(context.Context, slog.Record) error {
	h.enter("Handle")
	return nil
}

func TestNodeOutlastsFaultyReaders(t *testing.T) {
	panics := func() { panic("a bug of the user") }
	for _, h := range []faultyHandler{{"Enabled", panics}, {"WithAttrs", panics}, {"Handle", panics}, {"Handle", runtime.Goexit}} {
		var told atomic.Int32
		listener := &kvstore.EventListener{EpochLearned: func(kvstore.EpochInfo) {
			told.Add(1)
			panics()
		}}
		o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.Logger, o.Events = slog.New(h), listener }}
		sim.Run(t, 1, o, func(c *kvtest.Cluster) {
			c.Settle()
			sim.PutTestValue(c, 0, "k", 1)
			sim.RequireTestValue(c, 1, "k", 1)
			require.Greater(t, told.Load(), int32(len(c.Nodes())), "events follow a panic")
			require.True(t, slices.ContainsFunc(bridge.MemberOf(c.Node(1).DB()).RecentLog(), func(r slog.Record) bool {
				return r.Message == "an event listener has panicked"
			}))
		})
	}
}
