package watch

import (
	"maps"
	"slices"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/wire"
)

const (
	// A link rests between its requests for minLinkPause to maxLinkPause, so that one reply stands for many changes.
	minLinkPause, maxLinkPause = time.Millisecond, 20 * time.Millisecond
	// minRetryBackoff is the pause after a failure. It doubles, up to a tick.
	minRetryBackoff = 10 * time.Millisecond
)

// A link is this node's end of the one call that it keeps pending at an owner, for all its feeds.
// It lasts until the owners change at most, and has one goroutine. Hub.mu guards it.
type link struct {
	hub    *Hub
	uid    uint64
	wakeup run.Signal
	closed bool

	id            wire.LinkID
	number, after uint64 // as in wire.LinkRequest
	sources       map[uint64]*feedSource
	remoteFeeds   int                 // how many of the sources' feeds have keys that this node does not store
	changes       []wire.FilterChange // which the owner has yet to confirm
	pollNow       bool                // the next request must not wait
	reportedUpTo  instant             // the owner has reported all that it stored before
	unsupported   bool                // it knows no links
	lateAt        instant             // when a load last gave up waiting for its page
	busyAt        instant             // the latest of its sources
	failure       error

	// The sources wait here for their listing: those of feeds that are known to be small, and all others.
	small, large listingQueue
}

// An linkResult is what came of a request.
type linkResult struct {
	wire.LinkReply
	err error
}

func (h *Hub) findOrAddLinkLocked(uid uint64) *link {
	l := h.mu.links[uid]
	if l == nil {
		l = &link{hub: h, uid: uid, wakeup: run.NewSignal(), sources: map[uint64]*feedSource{}}
		l.id = wire.LinkID{Node: h.store.Self.UID, Serial: h.nextSerialLocked()}
		h.mu.links[uid] = l
		h.startTask(l.run)
	}
	return l
}

func (l *link) closeLocked() {
	delete(l.hub.mu.links, l.uid)
	l.closed = true
	l.small.waiting = nil
	l.large.waiting = nil
	l.wakeup.Set()
}

func (l *link) addSourceLocked(s *feedSource) {
	l.sources[s.feed.id] = s
	if !s.feed.plan.local {
		l.remoteFeeds++
	}
	l.changes = append(l.changes, wire.FilterChange{Feed: s.feed.id, Filter: s.feed.Filter})
	l.wakeup.Set()
	s.listIfDueLocked(l.hub.now())
}

func (l *link) removeFeedLocked(f *feed) {
	delete(l.sources, f.id)
	if !f.plan.local {
		l.remoteFeeds--
	}
	l.changes = append(l.changes, wire.FilterChange{Feed: f.id, End: true})
	if len(l.changes) > 2*len(l.sources)+wire.LinkEntries && l.failure != nil {
		l.restartLocked() // watches come and go while the owner is away
	}
}

func (l *link) pollNowLocked() {
	l.pollNow = true
	l.wakeup.Set()
}

// restartLocked begins under a new name, when the owner has forgotten the old one. What it stored
// meanwhile is found by listing again (rule: watch-relist).
func (l *link) restartLocked() {
	l.id.Serial = l.hub.nextSerialLocked()
	l.after = 0
	l.changes = nil
	for _, id := range slices.Sorted(maps.Keys(l.sources)) {
		s := l.sources[id]
		s.listedAt = s.reportedUpTo()
		s.confirmed = false
		s.feed.quietUntil = 0
		s.listed = s.listed && !defences.WatchRelist
		l.changes = append(l.changes, wire.FilterChange{Feed: id, Filter: s.feed.Filter})
	}
}

func (l *link) run() {
	h := l.hub
	var retry, pause time.Duration
	for {
		q, ok := l.nextRequest()
		if !ok {
			return
		}
		sent := h.now()
		out, ok := l.awaitResult(&q, l.send(&q))
		if !ok {
			continue
		}
		l.handleResult(&q, sent, &out)
		if out.err != nil || out.Gone {
			h.life.Pause(retry)
			retry = min(max(2*retry, minRetryBackoff), tick)
			continue
		}
		retry = 0
		pause = l.pauseAfterReply(&out.LinkReply, pause)
		if pause > 0 {
			_, _ = run.Wait(h.life.Context(), run.Now().Add(pause), l.wakeup) // A new watcher does not wait for the rest.
		}
	}
}

// pauseAfterReply gives the pause that follows a reply. last is the one that preceded it.
func (l *link) pauseAfterReply(p *wire.LinkReply, lastPause time.Duration) time.Duration {
	switch {
	case len(p.Reports) == 0 || p.More:
		return 0
	case l.duplicatesLocalReports():
		return maxLinkPause
	case p.Skipped: // A key changes faster than it is reported. That happens once to many keys, but goes on for few.
		return min(max(2*lastPause, minLinkPause), maxLinkPause)
	}
	return 0
}

// duplicatesLocalReports reports whether the link is to another node, and this node stores all keys that it is about. The link is
// then needed for proofs and for writes that this node has missed, but the others are reported without a message.
func (l *link) duplicatesLocalReports() bool {
	l.hub.mu.Lock()
	defer l.hub.mu.Unlock()
	return l.uid != l.hub.store.Self.UID && l.remoteFeeds == 0
}

// nextRequest makes the next request. It is not ok when the link is over.
func (l *link) nextRequest() (q wire.LinkRequest, ok bool) {
	h := l.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	h.followEpochLocked()
	if !l.closed && len(l.sources) == 0 && (len(l.changes) == 0 || l.failure != nil) {
		l.closeLocked()
	}
	if l.closed || h.life.Stopped() {
		return q, false
	}
	n := 0
	for size := 0; n < min(len(l.changes), wire.LinkEntries) && size < maxMessageBytes && !(l.unsupported && n > 0); n++ {
		size += len(l.changes[n].Key)
	}
	l.number++
	q = wire.LinkRequest{To: l.uid, Epoch: h.mu.view.Number, Link: l.id, Number: l.number, After: l.after, Changes: l.changes[:n:n]}
	if n == 0 && !l.pollNow && l.failure == nil {
		q.Wait = tick
	}
	l.pollNow = false
	l.wakeup.Clear()
	return q, true
}

// send gives a channel on which one outcome arrives.
func (l *link) send(q *wire.LinkRequest) <-chan linkResult {
	h := l.hub
	done := make(chan linkResult, 1)
	var err error
	switch n := h.cluster.View().Node(l.uid); {
	case n == nil || !n.Up():
		err = errs.Down
	case n.Local():
		h.reporter.handleRequest(q, run.Now(), func(p wire.LinkReply, err error) { done <- linkResult{p, err} })
	default:
		err = h.cluster.Send(n, wire.OpLink, q.Append(nil), nil, run.Now().Add(StaleAfter), func(a cluster.Answer) {
			if a.Err == errs.Invalid && a.Body == nil { // it has no handler
				a.Err = errs.Older
			}
			p, err := cluster.Decode(a, wire.DecodeLinkReply)
			done <- linkResult{p, err}
		})
	}
	if err != nil {
		done <- linkResult{err: err}
	}
	return done
}

// awaitResult waits for the outcome of a request. It gives up one that the owner holds back when there is
// something new to ask; the owner then sends its reports again.
func (l *link) awaitResult(q *wire.LinkRequest, done <-chan linkResult) (out linkResult, ok bool) {
	wakeup := l.wakeup
	if q.Wait == 0 {
		wakeup = nil
	}
	select {
	case out = <-done:
		return out, true
	case <-wakeup:
	case <-l.hub.life.Context().Done():
	}
	return out, false
}

// handleResult acts on the outcome of a request that was sent at an instant.
func (l *link) handleResult(q *wire.LinkRequest, sent instant, out *linkResult) {
	h := l.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	now := h.now()
	l.failure = out.err
	switch {
	case l.closed || q.Link != l.id:
		return
	case out.err == errs.Older && !l.unsupported:
		l.unsupported = true
		l.restartLocked()
		for _, c := range l.changes {
			l.sources[c.Feed].listIfDueLocked(now)
		}
		return
	case out.err != nil:
		return
	case out.Gone:
		l.restartLocked()
		return
	}
	l.unsupported = false
	l.after = q.Number
	l.changes = l.changes[len(q.Changes):]
	for _, c := range q.Changes {
		if s := l.sources[c.Feed]; s != nil {
			s.confirmed = true
			s.nextListingAt = 0
			s.listIfDueLocked(now)
		}
	}
	h.Counts.Reports.Add(uint64(len(out.Reports)))
	for i := range out.Reports {
		if r := &out.Reports[i]; l.sources[r.Feed] != nil {
			l.sources[r.Feed].feed.noteReportLocked(r.Key, &r.History, l.reportedUpTo, now)
		}
	}
	if !out.More {
		l.reportedUpTo = sent + min(out.Held, now-sent)
		h.wakeStartingWatchersLocked()
	}
}
