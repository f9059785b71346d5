package watch

import (
	"context"
	"slices"
	"strings"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/wire"
)

// minHeartbeatInterval is the least time between two heartbeats. They go out at a tick, so every second.
const minHeartbeatInterval = time.Second - tick/2

// A whole state of up to maxSortedKeys is told in the order of its keys, for people who read it. To sort a
// large one would take longer than to list it.
const maxSortedKeys = 1 << 14

// A Watcher is one consumer's place in a feed. Hub.mu guards it.
type Watcher struct {
	feed      *feed
	wake      func()
	heartbeat bool
	start     instant

	begun      bool    // it has been given the whole state
	next       uint64  // the number of the first change that it has not been given
	asOf       instant // of the last proof that it was given
	notifiedAt instant // when that was; before the first one, when it last got empty news
	stale      bool
}

// Watch begins to watch the keys of a filter, with reads at a level. Close must follow. wake is
// called when Poll may have something new. It must neither block nor call the watcher.
func (h *Hub) Watch(filter wire.Filter, level coord.Level, heartbeat bool, wake func()) *Watcher {
	h.mu.Lock()
	defer h.mu.Unlock()
	now := h.now()
	f := h.findOrAddFeedLocked(feedKey{filter, level}, now)
	w := &Watcher{feed: f, wake: wake, heartbeat: heartbeat, start: now, notifiedAt: now}
	f.watchers = append(f.watchers, w)
	f.requestProofLocked(now)
	return w
}

// Close ends the watcher, and its feed if that has no other.
func (w *Watcher) Close() {
	f := w.feed
	f.hub.mu.Lock()
	defer f.hub.mu.Unlock()
	f.watchers = removeElement(f.watchers, w)
	if len(f.watchers) == 0 {
		f.endLocked(errs.Closed)
	}
}

// Changes are keys whose states a consumer has yet to be given. Each state is loaded when its turn
// has come, so a slow consumer holds no old values.
type Changes []*entry

// Pop takes the first key off, and gives its state. That is nil if it has not been read yet.
func (c *Changes) Pop() *State[Read] {
	e := (*c)[0]
	*c = (*c)[1:]
	return e.state.Load()
}

// All gives the states that Pop would.
func (c Changes) All(yield func(*State[Read]) bool) {
	for rest := c; len(rest) > 0; {
		if s := rest.Pop(); s != nil && !yield(s) {
			return
		}
	}
}

// Poll gives what there is to tell, if anything: news, whose States are those of the changes. Empty
// news say that the first state is still being loaded. Poll fails when the feed has ended.
func (w *Watcher) Poll() (n News[Read], changes Changes, ok bool, err error) {
	changes, ok, err = w.takeNews(&n)
	if n.Whole && len(changes) <= maxSortedKeys {
		slices.SortFunc(changes, func(a, b *entry) int { return strings.Compare(a.key, b.key) })
	}
	n.States = changes.All
	return n, changes, ok, err
}

// Await waits for news, if woken is set by the watcher's wake. It also fails when ctx or the node
// has ended.
func (w *Watcher) Await(ctx context.Context, woken run.Signal) (News[Read], error) {
	for life := w.feed.hub.life; !life.Stopped(); {
		if err := run.ContextErr(ctx); err != nil {
			return News[Read]{}, err
		}
		if n, _, ok, err := w.Poll(); ok || err != nil {
			return n, err
		}
		select {
		case <-woken:
		case <-ctx.Done():
		case <-life.Context().Done():
		}
	}
	return News[Read]{}, errs.Closed
}

// takeNews fills in n but for its states, whose entries it gives. Changes and proof are taken
// together, so a proof never overtakes the changes that it is about.
func (w *Watcher) takeNews(n *News[Read]) (entries []*entry, ok bool, err error) {
	f := w.feed
	h := w.feed.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	if f.ended != nil {
		return nil, false, f.ended
	}
	now := h.now()
	if w.isStaleLocked(now) {
		f.advanceAsOfLocked()
	}
	turnsStale := !w.stale && w.isStaleLocked(now)
	n.CaughtUp = w.isCaughtUpDueLocked(now)
	if n.CaughtUp || (w.begun && (turnsStale || w.next < f.announced)) {
		entries, n.Whole = w.takeChangesLocked()
	}
	if n.CaughtUp {
		w.begun = true
		w.asOf = f.asOf
		w.notifiedAt = now
		w.stale = false
	} else if turnsStale {
		w.stale = true
		f.quietUntil = 0
		n.Stale = f.staleCauseLocked(now)
	}
	if w.begun {
		n.AsOf = h.origin.Add(f.asOf)
	}
	loads := w.isLoadingNoticeDueLocked(now)
	if loads {
		w.notifiedAt = now
	}
	return entries, loads || n.Whole || len(entries) > 0 || n.CaughtUp || n.Stale != nil, nil
}

// takeChangesLocked gives the entries that have changed since it was last called, or else all.
func (w *Watcher) takeChangesLocked() (entries []*entry, all bool) {
	f := w.feed
	from := w.next
	w.next = f.logStart + uint64(len(f.log))
	if w.begun && (from >= f.logStart || !defences.WatchLog) {
		return f.log[max(from, f.logStart)-f.logStart:], false // the log is only appended to
	}
	return f.entries.all(), true
}

// mayBeginLocked reports whether the feed has caught up with all that the consumer can have seen
// elsewhere (rule: watch-start).
func (w *Watcher) mayBeginLocked() bool {
	return w.feed.asOf >= w.start || (!defences.WatchStart && w.feed.asOf > 0)
}

// isStaleLocked reports whether the watcher is stale. One that waits for its first state is not
// while that is being loaded, or a client would turn to another node and begin anew.
func (w *Watcher) isStaleLocked(now instant) bool {
	return now-max(w.feed.asOf, w.start) > StaleAfter && (w.begun || !w.feed.isLoadingLocked(now))
}

// isLoadingNoticeDueLocked reports whether it is time to tell that the first state is still being loaded.
func (w *Watcher) isLoadingNoticeDueLocked(now instant) bool {
	return !w.begun && now-w.notifiedAt >= minHeartbeatInterval && w.feed.isLoadingLocked(now)
}

func (w *Watcher) isCaughtUpDueLocked(now instant) bool {
	switch {
	case !w.begun:
		return w.mayBeginLocked()
	case w.isStaleLocked(now) || w.feed.asOf == w.asOf:
		return false
	}
	return w.stale || (w.heartbeat && now-w.notifiedAt >= minHeartbeatInterval)
}

func (w *Watcher) hasNewsLocked(now instant) bool {
	return w.isCaughtUpDueLocked(now) || w.isLoadingNoticeDueLocked(now) || (!w.stale && w.isStaleLocked(now))
}

// FilterOf gives the filter that the options of a watch name. Each is "" if it was not given.
func FilterOf(key, prefix, scanCursor string) (wire.Filter, error) {
	switch {
	case scanCursor != "":
		return wire.Filter{}, errs.Invalidf("a watch cannot go on from the cursor of a scan; give that of an event")
	case key != "" && prefix != "":
		return wire.Filter{}, errs.Invalidf("watch a key, a group or a prefix, not several")
	case key != "":
		return wire.Filter{Key: key}, nil
	}
	return wire.Filter{Key: prefix, Prefix: true}, nil
}

// LevelOf gives the level of a watch's reads, among so many owners: the one that it names, else
// that of reads, raised as far as it must be for them to meet the writes.
func LevelOf(requested, readLevel coord.Level, owners int) (coord.Level, error) {
	fits := func(l coord.Level) bool {
		return l == coord.Quorum || l == coord.All || l == coord.LocalQuorum || l == coord.EachQuorum ||
			(l > coord.AtLeast && int(l-coord.AtLeast) > owners/2)
	}
	switch {
	case fits(requested):
		return requested, nil
	case requested != coord.Default:
		return requested, errs.Invalidf("a watch cannot read at the level %q; use quorum, local quorum, each quorum or all", requested)
	case fits(readLevel):
		return readLevel, nil
	case readLevel == coord.LocalOne:
		return coord.LocalQuorum, nil
	}
	return coord.Quorum, nil
}
