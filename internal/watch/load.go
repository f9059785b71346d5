package watch

import (
	"bytes"
	"slices"
	"time"

	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/errs"
	"example.com/kvstore/internal/owner"
	"example.com/kvstore/internal/run"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/internal/wire"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
)

// pageWait is how long a load waits for a page. The owners are then listed each by itself, so that one
// which hangs holds up nobody.
const pageWait = 2 * tick

// A load is the first listing of a feed. It lists the owners of a read in step, as a scan does, so a
// record on which their pages agree needs no read of its own.
type load struct {
	feed    *feed
	view    *cluster.View
	plan    *plan
	sources []source // all of the feed
	members []*member
	size    forecast
}

// A member is an owner that takes part in a load.
type member struct {
	*source
	id      wire.LinkID // of its link when the load began
	entries []*entry    // of the keys that it has listed
	page    owner.Listed
}

// An answer is what came of asking for a page.
type answer struct {
	page owner.Listed
	err  error
}

// A moment is a reading of both clocks: that of proofs, and that of deadlines.
type moment struct {
	instant instant
	time    time.Time
}

func (h *Hub) moment() moment { return moment{h.now(), h.cluster.Time()} }

// gatherLocked begins the load once the owners of a read have confirmed the filter. Those are the nearest.
// The others are listed afterwards.
func (f *feed) gatherLocked(latest *link) {
	confirmed := func(s *source) bool { return s.confirmed }
	if latest.older {
		f.gathering = false
		return
	}
	if slices.ContainsFunc(f.plan.quorums, func(q quorum) bool { return !q.met(f.sources, confirmed) }) {
		return
	}
	lo, hi := f.tokens()
	l := &load{feed: f, view: f.hub.mu.view, plan: f.plan, sources: f.sources, size: newForecast(f.Key, lo, hi)}
	for i := range f.sources {
		s := &f.sources[i]
		s.listing = true
		if s.confirmed {
			l.members = append(l.members, &member{source: s, id: s.link.id})
		}
	}
	f.gathering = false
	f.hub.start(l.run)
}

func (l *load) run() {
	h := l.feed.hub
	began := h.now()
	err := l.list()
	h.mu.Lock()
	defer h.mu.Unlock()
	if l.feed.ended != nil {
		return
	}
	for _, m := range l.members {
		m.expected = 0
		if err == nil {
			m.finishLocked(l.view, m.entries, began, m.id == m.link.id)
		}
	}
	for i := range l.sources {
		l.sources[i].listing = false
		if !l.sources[i].link.closed {
			l.sources[i].listIfDueLocked(h.now())
		}
	}
	l.feed.hurryLocked()
}

// list goes through the runs of partitions that the same members hold.
func (l *load) list() error {
	h := l.feed.hub
	if err := h.loading.LockBefore(h.life.Context(), run.Forever); err != nil {
		return err
	}
	defer h.loading.Unlock()
	lo, hi := l.feed.tokens()
	for p := l.plan.first; p <= l.plan.last; p++ {
		holders := l.holders(p)
		first, _ := l.view.Ring.Range(p)
		for p < l.plan.last && slices.Equal(holders, l.holders(p+1)) {
			p++
		}
		_, last := l.view.Ring.Range(p)
		if err := l.listRange(holders, max(lo, first), min(hi, last)); err != nil {
			return err
		}
	}
	return nil
}

func (l *load) holders(p int) []*member {
	return slices.DeleteFunc(slices.Clone(l.members), func(m *member) bool { return !m.holds(l.view, p) })
}

// listRange asks for the next pages before it takes in the last ones.
func (l *load) listRange(holders []*member, lo, hi uint64) error {
	h := l.feed.hub
	q := replica.ScanRequest{Epoch: l.view.Number, Lo: lo, Hi: hi, Prefix: []byte(l.feed.Key)}
	at := h.moment()
	for asked := l.ask(holders, q); ; {
		last, err := l.await(holders, asked, q.After)
		if err != nil {
			return err
		}
		reached, next := hi, h.moment()
		if last != nil {
			reached = ring.Token(string(last))
			q.After, q.Lo = last, reached
			asked = l.ask(holders, q)
		}
		l.addToForecast(holders, reached, at.time)
		if !l.takeIn(holders, at) {
			return errs.Stale
		}
		if last == nil {
			return nil
		}
		at = next
	}
}

// addToForecast counts the smallest of the holders' pages, since the others may have missed deletes.
func (l *load) addToForecast(holders []*member, reached uint64, now time.Time) {
	before := l.size
	for i, m := range holders {
		after := before
		after.add(m.page.Records, reached, now)
		if i == 0 || after.size < l.size.size {
			l.size = after
		}
	}
}

// ask gives a channel for each holder, on which one answer arrives unless the node closes.
func (l *load) ask(holders []*member, q replica.ScanRequest) (asked []chan answer) {
	for _, m := range holders {
		q, done := q, make(chan answer, 1)
		q.To, asked = m.link.uid, append(asked, done)
		l.feed.hub.start(func() {
			page, err := l.feed.hub.firmPage(q)
			done <- answer{page, err}
		})
	}
	return asked
}

// await gives the holders their pages, cut behind the key last where the shortest ends. That is nil if
// all are whole.
func (l *load) await(holders []*member, asked []chan answer, after []byte) (last []byte, err error) {
	until := run.Now().Add(pageWait)
	for i, m := range holders {
		a, err := run.Wait(l.feed.hub.life.Context(), until, asked[i])
		switch {
		case err != nil:
			return nil, err
		case a.err != nil:
			return nil, a.err
		case a.page.More && len(after) > 0 && store.CompareKeys(a.page.Last, after) <= 0:
			return nil, replica.ErrMalformed
		case a.page.More && (last == nil || store.CompareKeys(a.page.Last, last) < 0):
			last = a.page.Last
		}
		m.page = a.page
	}
	for _, m := range holders {
		for p := &m.page; last != nil && len(p.Records) > 0 && store.CompareKeys(p.Records[len(p.Records)-1].Key, last) > 0; {
			p.Records = p.Records[:len(p.Records)-1]
		}
	}
	return last, nil
}

// takeIn gives the feed the records of pages that were asked for at a moment. It reports whether the load goes on.
func (l *load) takeIn(holders []*member, at moment) bool {
	f, h := l.feed, l.feed.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	now := h.now()
	for _, m := range l.members {
		m.busyAt = now
		m.expectLocked(l.size.bytes())
	}
	holders[0].awaitReadsLocked()
	l.reserveLocked()
	for f.ended == nil && !holders[0].link.closed {
		first, agreed := nextOf(holders)
		if first == nil {
			break
		}
		var e *entry
		if agreed && f.forgot < at.instant && f.entries[string(first.Key)] == nil && h.store.Clock.ObserveRecord(&first.Record) == nil {
			e = f.addLocked(string(first.Key))
			f.adoptLocked(e, first.Record, at.time)
		}
		adopted := e != nil
		for _, m := range holders {
			if len(m.page.Records) == 0 || !bytes.Equal(m.page.Records[0].Key, first.Key) {
				continue
			}
			if !adopted {
				e = m.reportLocked(&m.page.Records[0], now)
			}
			m.entries, m.page.Records = append(m.entries, e), m.page.Records[1:]
		}
	}
	return f.ended == nil && !holders[0].link.closed
}

// reserveLocked makes room for the keys of the forecast, since to grow a large map costs more than to fill it.
func (l *load) reserveLocked() {
	f, bytes := l.feed, l.size.bytes()
	if f.ended != nil || len(f.entries) > 0 || bytes == 0 || f.hub.mu.bytes+bytes > f.hub.maxBytes {
		return
	}
	f.entries = make(map[string]*entry, bytes/int64(l.size.size/l.size.keys))
}

// nextOf gives the first record of the holders' pages, and tells whether all of them have it and are firm.
func nextOf(holders []*member) (first *replica.KeyRecord, agreed bool) {
	agreed = true
	for _, m := range holders {
		if len(m.page.Records) == 0 {
			agreed = false
			continue
		}
		r := &m.page.Records[0]
		switch {
		case first == nil:
			first = r
		case bytes.Equal(r.Key, first.Key):
			agreed = agreed && r.Same(first.Record)
		default:
			agreed = false
			if store.CompareKeys(r.Key, first.Key) < 0 {
				first = r
			}
		}
		agreed = agreed && m.page.Firm
	}
	return first, agreed
}

// adoptLocked makes a record that the owners of a read agree on the state of a new entry.
func (f *feed) adoptLocked(e *entry, r replica.Record, at time.Time) {
	if f.ended != nil {
		return
	}
	r.Value = bytes.Clone(r.Value) // else it would keep its page
	f.storeLocked(e, Read{r, at})  // no watcher has begun, so none needs waking
}

// firmPage is page with the owner's word on whether the records are firm.
func (h *Hub) firmPage(q replica.ScanRequest) (owner.Listed, error) {
	deadline := run.Now().Add(h.life.MaxRequest)
	if q.To != h.store.Self.UID {
		return cluster.Decode(h.cluster.AskWhileUp(q.To, q.Epoch, owner.OpList, q.Append(nil), deadline), owner.DecodeListed)
	}
	if !h.cluster.Trusted() || h.store.Fence.Raised() {
		return owner.Listed{}, errs.NotReady
	}
	return h.owner.List(&q, deadline)
}
