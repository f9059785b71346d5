package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"math"
	"slices"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/group"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/watch"
	"example.com/kvstore/internal/wire"
	"example.com/kvstore/ring"
)

var errTooOldToWatch = fmt.Errorf("%w: the nodes that answer run version 0.2.0, which has no watches; upgrade one of them", errs.Unavailable)

// Watch follows a key, a group or a prefix: see [kvstore.DB.Watch]. One node does that for the
// client. If it goes, or has no proof, another takes over, and the caller is told only what differs.
func (c *Client) Watch(ctx context.Context, opts ...kvstore.WatchOption) iter.Seq2[kvstore.Event, error] {
	call, bad := kvstore.CallOf(opts)
	return func(yield func(kvstore.Event, error) bool) {
		w := &watcher{client: c, ctx: ctx, yield: yield}
		err := bad
		if err == nil {
			err = w.prepare(&call)
		}
		if err == nil {
			err = w.runWithFailover()
		}
		if err != errCallerStopped {
			yield(kvstore.Event{}, err)
		}
	}
}

// errCallerStopped says that the caller has left the loop.
var errCallerStopped = errors.New("kvstore: the caller has ended the watch")

// noItem stands for the item of a key that has left no trace.
var noItem wire.Item

// A watcher is one run of a caller's loop, at one node after the other.
type watcher struct {
	client *Client
	routeCriteria
	ctx    context.Context
	yield  func(kvstore.Event, error) bool
	begin  wire.Step
	teller *watch.Teller[*wire.Item]

	asOf               time.Time
	current, stale     bool // the last that the caller was told of this is CaughtUp, or Stale
	staleNeedsOperator bool // that Stale had a cause which does not pass by itself
	// unconfirmedSince is since when no node has vouched for the watch, or zero. trouble says why.
	unconfirmedSince time.Time
	lastErr          error
}

func (w *watcher) prepare(call *kvstore.Call) (err error) {
	if w.ctx == nil {
		return errNoContext
	}
	w.begin, w.unconfirmedSince = wire.Step{Begin: true, Level: coord.Level(call.Level), Heartbeat: call.Heartbeat}, run.Now()
	w.begin.Filter, err = watch.FilterOf(call.Key, call.Prefix, string(call.Cursor))
	if err != nil {
		return err
	}
	if call.Level == kvstore.Default && w.client.opts.Read != kvstore.Default {
		w.begin.Level, _ = watch.LevelOf(coord.Default, coord.Level(w.client.opts.Read), math.MaxInt) // only a named one is refused
	}
	w.local = isLocal(w.begin.Level)
	w.keyed = true
	if _, ofGroup := group.ParsePrefix(call.Prefix); ofGroup {
		w.token, _ = group.TokenRange(call.Prefix)
	} else {
		w.token = ring.Token(w.begin.Key) // so that a node shares its feed among all clients
	}
	w.teller, err = watch.NewTeller[*wire.Item](w.begin.Filter, string(call.WatchCursor))
	return err
}

// runWithFailover goes from node to node until the watch has ended.
func (w *watcher) runWithFailover() error {
	for pause := firstBackoff; ; pause = min(backoffFactor*pause, maxRedialBackoff) {
		if r := w.chooseRoute(); r != nil {
			began := run.Now()
			if err := w.watchAtNode(r); err != nil {
				return err
			}
			if w.unconfirmedSince.After(began.Add(maxRedialBackoff)) {
				pause = firstBackoff
			}
			w.avoid = append(w.avoid, r.Node)
		}
		if _, _, err := w.awaitUpdate(nil, nil, time.After(w.client.jitter(pause))); err != nil {
			return err
		}
	}
}

// chooseRoute gives the best route that has not been tried since all were, or nil.
func (w *watcher) chooseRoute() *route {
	t := w.client.members.table.Load()
	if !w.hasUntriedNode(t) {
		w.avoid = nil
	}
	criteria := w.routeCriteria
	for _, r := range t.routes {
		if !r.Watches && !slices.Contains(criteria.avoid, r.Node) {
			criteria.avoid = append(slices.Clip(criteria.avoid), r.Node)
		}
	}
	switch r, _ := t.chooseRoute(&criteria, monotonicNow()); {
	case r == nil:
		w.lastErr = t.newUnreachableError("no node answers", nil)
	case !r.Watches:
		w.lastErr = errTooOldToWatch
	default:
		return r
	}
	w.avoid = nil
	return nil
}

func (w *watcher) hasUntriedNode(t *routingTable) bool {
	return slices.ContainsFunc(t.routes, func(r *route) bool {
		return r.Watches && r.Ready && (r.near || !w.local) && !slices.Contains(w.avoid, r.Node)
	})
}

// watchAtNode tells the news of one node. It gives nil when another one is to be tried.
func (w *watcher) watchAtNode(r *route) error {
	w.begin.Watch = w.client.conversations.Add(1)
	began := run.Now()
	inbox := make(chan watchUpdate, 1)
	s, err := w.client.subscribe(r, w.begin, inbox)
	if err != nil {
		return err
	}
	defer s.queueStep(wire.Step{Watch: w.begin.Watch, End: true})
	w.lastErr = fmt.Errorf("%w: node %s has not caught up", errs.Unavailable, r.Node)
	var states []*watch.State[*wire.Item]
	inParts := w.teller.Blank() // then the first state is told as it arrives
	for {
		n, ok, err := w.awaitUpdate(inbox, s.done, nil)
		switch {
		case err != nil:
			return err
		case !ok:
			w.markUnconfirmed(laterTime(s.lastReplyAt, began))
			w.lastErr = fmt.Errorf("%w: no answer from %s: %v", errs.Unavailable, r.Node, s.err)
			return nil
		case n.Err != nil && !n.Stale:
			return errorFromWire(w.begin.Key, n.Err)
		}
		if n.More { // the node prepares the next part while the caller takes this one
			s.queueStep(wire.Step{Watch: w.begin.Watch})
		}
		states = appendStates(states, n.States)
		n.Whole = n.Whole && !inParts
		inParts = inParts && !n.CaughtUp
		if !n.Whole || !n.More {
			if err := w.yieldEvents(w.applyUpdate(&n, states, began)); err != nil {
				return err
			}
			states = nil
		}
		if w.asOf.IsZero() && !n.Stale { // the first state is on its way, however large it is
			w.unconfirmedSince = run.Now()
		}
		if n.Stale && w.hasOtherNode(r) {
			w.markUnconfirmed(run.Now())
			return nil
		}
		if !n.More {
			s.queueStep(wire.Step{Watch: w.begin.Watch})
		}
	}
}

// appendStates appends states in the form that a teller takes. They point to the items that were received.
func appendStates(all []*watch.State[*wire.Item], received []wire.State) []*watch.State[*wire.Item] {
	all = slices.Grow(all, len(received))
	made := make([]watch.State[*wire.Item], len(received))
	for i := range received {
		r := &received[i]
		made[i] = watch.State[*wire.Item]{Key: r.Item.Key, Hash: r.Hash, Deadline: r.Deadline, Value: &r.Item}
		all = append(all, &made[i])
	}
	return all
}

// hasOtherNode reports whether there is another node to try.
func (w *watcher) hasOtherNode(r *route) bool {
	return slices.ContainsFunc(w.client.members.table.Load().routes, func(other *route) bool {
		return other.Node != r.Node && other.Watches && other.Ready && (other.near || !w.local)
	})
}

func (w *watcher) markUnconfirmed(since time.Time) {
	if w.unconfirmedSince.IsZero() {
		w.unconfirmedSince = since
	}
}

// applyUpdate makes the caller's news of a node's. The first proof of a node that has taken over is none.
func (w *watcher) applyUpdate(n *watchUpdate, states []*watch.State[*wire.Item], began time.Time) watch.News[*wire.Item] {
	told := watch.News[*wire.Item]{States: slices.Values(states), Whole: n.Whole}
	if n.CaughtUp {
		// The node got the Listen after it was sent, and proves nothing before its watch began.
		w.asOf = laterTime(w.asOf, laterTime(n.requestedAt.Add(n.AsOf), began))
		told.CaughtUp = !w.current || w.begin.Heartbeat
		w.current = true
		w.stale = false
		w.unconfirmedSince = time.Time{}
		w.avoid = nil
	}
	if n.Stale && !w.stale {
		told.Stale = errorFromWire(w.begin.Key, n.Err)
		w.current = false
		w.stale = true
		w.staleNeedsOperator = false
	}
	told.AsOf = w.asOf
	return told
}

// needsOperator reports whether a watch that has this trouble will stay stale until somebody acts. It keeps trying
// all the same, since the act may be at the nodes.
func needsOperator(err error) bool { return errs.Is(err, ErrDenied, errs.Replaced) }

func laterTime(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

func (w *watcher) yieldEvents(n watch.News[*wire.Item]) error {
	more := w.teller.Tell(n, func(e watch.Event[*wire.Item]) bool {
		event := kvstore.Event{Kind: kvstore.EventKind(e.Kind), AsOf: e.AsOf, Cause: e.Cause, Position: kvstore.WatchCursor(e.Cursor)}
		if e.State != nil {
			event.Item = itemFromWire(e.State.Key, cmp.Or(e.State.Value, &noItem))
		}
		return w.yield(event, nil)
	})
	if !more {
		return errCallerStopped
	}
	return nil
}

// awaitUpdate is ok for news, and not if a subscription or a pause is over. Meanwhile it tells the caller
// when no node has vouched for the watch for too long, and once more when it finds that waiting will not help.
func (w *watcher) awaitUpdate(inbox <-chan watchUpdate, over <-chan struct{}, pause <-chan time.Time) (n watchUpdate, ok bool, err error) {
	for err == nil {
		if w.client.life.Stopped() {
			return n, false, errs.Closed
		}
		if err := run.ContextErr(w.ctx); err != nil {
			return n, false, err
		}
		var overdue <-chan time.Time
		if !w.unconfirmedSince.IsZero() && (!w.stale || (!w.staleNeedsOperator && needsOperator(w.lastErr))) {
			overdue = time.After(watch.StaleAfter - run.Since(w.unconfirmedSince))
		}
		select {
		case n = <-inbox:
			return n, true, nil
		case <-over:
			return n, false, nil
		case <-pause:
			return n, false, nil
		case <-overdue:
			w.current, w.stale, w.staleNeedsOperator = false, true, needsOperator(w.lastErr)
			err = w.yieldEvents(watch.News[*wire.Item]{States: slices.Values([]*watch.State[*wire.Item]{}), AsOf: w.asOf, Stale: w.lastErr})
		case <-w.ctx.Done():
		case <-w.client.life.Context().Done():
		}
	}
	return n, false, err
}
