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
	// A link rests between its requests for firstRest to longestRest, so that one reply stands for many changes.
	firstRest, longestRest = time.Millisecond, 20 * time.Millisecond
	// firstRetry is the pause after a failure. It doubles, up to a tick.
	firstRetry = 10 * time.Millisecond
)

// A link is this node's end of the one call that it keeps pending at an owner, for all its feeds.
// It lasts until the owners change at most, and has one goroutine. Hub.mu guards it.
type link struct {
	hub    *Hub
	uid    uint64
	news   run.Signal
	closed bool

	id            wire.LinkID
	number, after uint64 // as in wire.LinkRequest
	sources       map[uint64]*source
	remoteFeeds   int                 // how many of the sources' feeds have keys that this node does not store
	changes       []wire.FilterChange // which the owner has yet to confirm
	hurried       bool                // the next request must not wait
	proven        instant             // the owner has reported all that it stored before
	older         bool                // it knows no links
	lateAt        instant             // when a load last gave up waiting for its page
	busyAt        instant             // the latest of its sources
	failure       error

	// The sources wait here for their listing: those of feeds that are known to be small, and all others.
	small, large listingQueue
}

// An outcome is what came of a request.
type outcome struct {
	wire.LinkReply
	err error
}

func (h *Hub) linkLocked(uid uint64) *link {
	l := h.mu.links[uid]
	if l == nil {
		l = &link{hub: h, uid: uid, news: run.NewSignal(), sources: map[uint64]*source{}}
		l.id = wire.LinkID{Node: h.store.Self.UID, Serial: h.nextSerialLocked()}
		h.mu.links[uid] = l
		h.start(l.run)
	}
	return l
}

func (l *link) closeLocked() {
	delete(l.hub.mu.links, l.uid)
	l.closed = true
	l.small.waiting = nil
	l.large.waiting = nil
	l.news.Set()
}

func (l *link) addLocked(s *source) {
	l.sources[s.feed.id] = s
	if !s.feed.plan.local {
		l.remoteFeeds++
	}
	l.changes = append(l.changes, wire.FilterChange{Feed: s.feed.id, Filter: s.feed.Filter})
	l.news.Set()
	s.listIfDueLocked(l.hub.now())
}

func (l *link) removeLocked(f *feed) {
	delete(l.sources, f.id)
	if !f.plan.local {
		l.remoteFeeds--
	}
	l.changes = append(l.changes, wire.FilterChange{Feed: f.id, End: true})
	if len(l.changes) > 2*len(l.sources)+wire.LinkEntries && l.failure != nil {
		l.restartLocked() // watches come and go while the owner is away
	}
}

func (l *link) hurryLocked() {
	l.hurried = true
	l.news.Set()
}

// restartLocked begins under a new name, when the owner has forgotten the old one. What it stored
// meanwhile is found by listing again (rule: watch-relist).
func (l *link) restartLocked() {
	l.id.Serial = l.hub.nextSerialLocked()
	l.after = 0
	l.changes = nil
	for _, id := range slices.Sorted(maps.Keys(l.sources)) {
		s := l.sources[id]
		s.listedAt = s.proven()
		s.confirmed = false
		s.feed.quietUntil = 0
		s.listed = s.listed && !defences.WatchRelist
		l.changes = append(l.changes, wire.FilterChange{Feed: id, Filter: s.feed.Filter})
	}
}

func (l *link) run() {
	h := l.hub
	var retry, rest time.Duration
	for {
		q, ok := l.request()
		if !ok {
			return
		}
		sent := h.now()
		out, ok := l.await(&q, l.send(&q))
		if !ok {
			continue
		}
		l.takeIn(&q, sent, &out)
		if out.err != nil || out.Gone {
			h.life.Pause(retry)
			retry = min(max(2*retry, firstRetry), tick)
			continue
		}
		retry = 0
		rest = l.restAfter(&out.LinkReply, rest)
		if rest > 0 {
			_, _ = run.Wait(h.life.Context(), run.Now().Add(rest), l.news) // A new watcher does not wait for the rest.
		}
	}
}

// restAfter gives the pause that follows a reply. last is the one that preceded it.
func (l *link) restAfter(p *wire.LinkReply, last time.Duration) time.Duration {
	switch {
	case len(p.Reports) == 0 || p.More:
		return 0
	case l.isSpare():
		return longestRest
	case p.Skipped: // A key changes faster than it is reported. That happens once to many keys, but goes on for few.
		return min(max(2*last, firstRest), longestRest)
	}
	return 0
}

// isSpare reports whether the link is to another node, and this node stores all keys that it is about. The link is
// then needed for proofs and for writes that this node has missed, but the others are reported without a message.
func (l *link) isSpare() bool {
	l.hub.mu.Lock()
	defer l.hub.mu.Unlock()
	return l.uid != l.hub.store.Self.UID && l.remoteFeeds == 0
}

// request makes the next request. It is not ok when the link is over.
func (l *link) request() (q wire.LinkRequest, ok bool) {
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
	for size := 0; n < min(len(l.changes), wire.LinkEntries) && size < messageBytes && !(l.older && n > 0); n++ {
		size += len(l.changes[n].Key)
	}
	l.number++
	q = wire.LinkRequest{To: l.uid, Epoch: h.mu.view.Number, Link: l.id, Number: l.number, After: l.after, Changes: l.changes[:n:n]}
	if n == 0 && !l.hurried && l.failure == nil {
		q.Wait = tick
	}
	l.hurried = false
	l.news.Clear()
	return q, true
}

// send gives a channel on which one outcome arrives.
func (l *link) send(q *wire.LinkRequest) <-chan outcome {
	h := l.hub
	done := make(chan outcome, 1)
	var err error
	switch n := h.cluster.View().Node(l.uid); {
	case n == nil || !n.Up():
		err = errs.Down
	case n.Local():
		h.reporter.take(q, run.Now(), func(p wire.LinkReply, err error) { done <- outcome{p, err} })
	default:
		err = h.cluster.Send(n, wire.OpLink, q.Append(nil), nil, run.Now().Add(StaleAfter), func(a cluster.Answer) {
			if a.Err == errs.Invalid && a.Body == nil { // it has no handler
				a.Err = errs.Older
			}
			p, err := cluster.Decode(a, wire.DecodeLinkReply)
			done <- outcome{p, err}
		})
	}
	if err != nil {
		done <- outcome{err: err}
	}
	return done
}

// await waits for the outcome of a request. It gives up one that the owner holds back when there is
// something new to ask; the owner then sends its reports again.
func (l *link) await(q *wire.LinkRequest, done <-chan outcome) (out outcome, ok bool) {
	news := l.news
	if q.Wait == 0 {
		news = nil
	}
	select {
	case out = <-done:
		return out, true
	case <-news:
	case <-l.hub.life.Context().Done():
	}
	return out, false
}

// takeIn acts on the outcome of a request that was sent at an instant.
func (l *link) takeIn(q *wire.LinkRequest, sent instant, out *outcome) {
	h := l.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	now := h.now()
	l.failure = out.err
	switch {
	case l.closed || q.Link != l.id:
		return
	case out.err == errs.Older && !l.older:
		l.older = true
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
	l.older = false
	l.after = q.Number
	l.changes = l.changes[len(q.Changes):]
	for _, c := range q.Changes {
		if s := l.sources[c.Feed]; s != nil {
			s.confirmed = true
			s.due = 0
			s.listIfDueLocked(now)
		}
	}
	h.Counts.Reports.Add(uint64(len(out.Reports)))
	for i := range out.Reports {
		if r := &out.Reports[i]; l.sources[r.Feed] != nil {
			l.sources[r.Feed].feed.reportLocked(r.Key, &r.History, l.proven, now)
		}
	}
	if !out.More {
		l.proven = sent + min(out.Held, now-sent)
		h.hurryLocked()
	}
}
