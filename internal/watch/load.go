package watch

import (
	"bytes"
	"slices"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/group"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/coord/owner"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/internal/wire"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
	"example.com/kvstore/vclock"
)

const (
	// pageWait is how long a load waits for a page. The owners are then listed each by itself, so that one
	// which hangs holds up nobody. For lateFor no further load waits for that owner.
	pageWait, lateFor = 2 * tick, 10 * tick
	// maxLoads bounds the loads that run at once, each with two pages of each owner.
	maxLoads = 8
	// After a load of more than manyKeys the other owners wait for a tick before they are listed. No proof needs
	// them yet, and the watchers need the processor to take the state.
	manyKeys = 1 << 16
)

// A load is the first listing of a feed. It lists the owners of a read in step, as a scan does, so a
// record on which their pages agree needs no read of its own.
type load struct {
	feed    *feed
	view    *cluster.View
	plan    *plan
	serial  uint64
	sources []source      // all of the feed
	members []*source     // those that are listed in step
	links   []wire.LinkID // of the members, when the load began
	size    forecast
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

func (h *Hub) moment() moment { return moment{h.now(), h.cluster.AgreedTime()} }

// gatherLocked begins the load once the owners of a read have confirmed the filter. Those are the nearest.
// There is no load if the link that has answered last is one to an owner which cannot confirm.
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
	l := &load{feed: f, view: f.hub.mu.view, plan: f.plan, serial: f.hub.nextSerialLocked(), sources: f.sources, size: newForecast(f.Key, lo, hi)}
	for i := range f.sources {
		s := &f.sources[i]
		s.listing = true
		if s.confirmed {
			s.behind = &f.hub.mu.busyAt
			l.members = append(l.members, s)
			l.links = append(l.links, s.link.id)
		}
	}
	f.gathering = false
	f.hub.start(l.run)
}

// run carries out the load, and then has the owners listed that are left: all of them if it has failed.
func (l *load) run() {
	f := l.feed
	h := l.feed.hub
	began := h.now()
	err := l.list()
	h.mu.Lock()
	defer h.mu.Unlock()
	if f.ended != nil {
		return
	}
	now := h.now()
	if err == nil {
		f.missLocked(l.serial, 0, now, func(string) bool { return true })
		for i, s := range l.members {
			s.finishLocked(began, l.links[i] == s.link.id)
		}
	}
	for i := range l.sources {
		s := &l.sources[i]
		s.listing = false
		s.expected = 0
		if err == nil && f.entries.len() > manyKeys && !slices.Contains(l.members, s) {
			s.due = now + tick
		}
		if !s.link.closed {
			s.listIfDueLocked(now)
		}
	}
	f.hurryLocked()
}

// list goes through the runs of partitions that the same members hold.
func (l *load) list() error {
	h := l.feed.hub
	if err := h.loading.LockBefore(h.life.Context(), run.Forever); err != nil {
		return err
	}
	defer h.loading.Unlock()
	l.takeTurn()
	if l.isVain() {
		return errs.Stale
	}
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

func (l *load) takeTurn() {
	h := l.feed.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, s := range l.members {
		s.takeTurnLocked(h.now())
	}
}

// isVain reports whether the feed has ended while the load waited for its turn, or a member has lately been late.
func (l *load) isVain() bool {
	h := l.feed.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	late := func(s *source) bool { return h.now() < s.link.lateAt+lateFor }
	return l.feed.ended != nil || slices.ContainsFunc(l.members, late)
}

func (l *load) noteLate(s *source) {
	h := l.feed.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	s.link.lateAt = h.now()
}

func (l *load) holders(p int) []*source {
	return slices.DeleteFunc(slices.Clone(l.members), func(s *source) bool { return !s.holds(l.view, p) })
}

// listRange asks for the next pages before it takes in the last ones.
func (l *load) listRange(holders []*source, lo, hi uint64) error {
	h := l.feed.hub
	q := replica.ScanRequest{Epoch: l.view.Number, Lo: lo, Hi: hi, Prefix: []byte(l.feed.Key)}
	at := h.moment()
	for asked := l.ask(holders, q); ; {
		pages, last, err := l.await(holders, asked, q.After)
		if err != nil {
			return err
		}
		reached := hi
		next := h.moment()
		if last != nil {
			reached = ring.Token(string(last))
			q.After = last
			q.Lo = reached
			asked = l.ask(holders, q)
		}
		l.addToForecast(pages, reached, at.time)
		if err := l.takeIn(holders, pages, at); err != nil || last == nil {
			return err
		}
		at = next
	}
}

// ask gives a channel for each holder, on which one answer arrives unless the node closes.
func (l *load) ask(holders []*source, q replica.ScanRequest) (asked []chan answer) {
	for _, s := range holders {
		q := q
		done := make(chan answer, 1)
		q.To = s.link.uid
		asked = append(asked, done)
		l.feed.hub.start(func() {
			page, err := l.feed.hub.firmPage(q)
			done <- answer{page, err}
		})
	}
	return asked
}

// await gives the pages, cut behind the key last where the shortest ends. That is nil if all are whole.
func (l *load) await(holders []*source, asked []chan answer, after []byte) (pages []owner.Listed, last []byte, err error) {
	until := run.Now().Add(pageWait)
	for i, done := range asked {
		a, err := run.Wait(l.feed.hub.life.Context(), until, done)
		switch {
		case err != nil:
			l.noteLate(holders[i])
			return nil, nil, err
		case a.err != nil:
			return nil, nil, a.err
		case a.page.More && len(after) > 0 && store.CompareKeys(a.page.Last, after) <= 0:
			return nil, nil, replica.ErrMalformed
		case a.page.More && (last == nil || store.CompareKeys(a.page.Last, last) < 0):
			last = a.page.Last
		}
		pages = append(pages, a.page)
	}
	for i := range pages {
		for p := &pages[i]; last != nil && len(p.Records) > 0 && store.CompareKeys(p.Records[len(p.Records)-1].Key, last) > 0; {
			p.Records = p.Records[:len(p.Records)-1]
		}
	}
	return pages, last, nil
}

// addToForecast counts the smallest of the pages, since the owners of the others may have missed deletes.
func (l *load) addToForecast(pages []owner.Listed, reached uint64, now time.Time) {
	before := l.size
	for i := range pages {
		after := before
		after.add(pages[i].Records, reached, now)
		if i == 0 || after.size < l.size.size {
			l.size = after
		}
	}
}

// takeIn gives the feed the records of the holders' pages, which were asked for at a moment. It fails when
// the feed or the epoch is over.
func (l *load) takeIn(holders []*source, pages []owner.Listed, at moment) error {
	f := l.feed
	h := l.feed.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, s := range l.members {
		s.expectLocked(l.size.bytes())
	}
	now := f.awaitReadsLocked(l.members...)
	for f.ended == nil && !holders[0].link.closed {
		first, agreed := nextOf(pages)
		if first == nil {
			return nil
		}
		key := string(first.Key)
		e := f.entries.find(key)
		adopts := agreed && e == nil && f.forgot < at.instant && h.store.Clock.ObserveRecord(&first.Record) == nil
		if adopts {
			e = f.adoptLocked(key, first.Record, at.time)
			e.mentioned = now
		}
		having := 0
		for i := range pages {
			p := &pages[i]
			if len(p.Records) == 0 || string(p.Records[0].Key) != key {
				continue
			}
			if !adopts {
				e = holders[i].reportLocked(&p.Records[0], now)
			}
			having = having + 1
			p.Records = p.Records[1:]
		}
		if having == len(pages) {
			e.listedIn = l.serial
		}
	}
	return errs.Stale
}

// nextOf gives the first record of the pages, and tells whether all of them have it and are firm.
func nextOf(pages []owner.Listed) (first *replica.KeyRecord, agreed bool) {
	agreed = true
	for i := range pages {
		p := &pages[i]
		if len(p.Records) == 0 {
			agreed = false
			continue
		}
		r := &p.Records[0]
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
		agreed = agreed && p.Firm
	}
	return first, agreed
}

// adoptLocked makes the entry of a new key, whose state is a record that the owners of a read agree on.
func (f *feed) adoptLocked(key string, r replica.Record, at time.Time) *entry {
	e := f.addLocked(key, true)
	if f.ended == nil {
		r.Value = bytes.Clone(r.Value) // else it would keep its page
		f.storeLocked(e, Read{r, at})  // no watcher has begun, so none needs waking
	}
	return e
}

// firmPage is page with the owner's word on whether the records are firm.
func (h *Hub) firmPage(q replica.ScanRequest) (owner.Listed, error) {
	deadline := run.Now().Add(h.life.MaxRequest)
	if q.To != h.store.Self.UID {
		return cluster.Decode(h.cluster.AskWhileUp(q.To, q.Epoch, owner.OpList, q.Append(nil), deadline), owner.DecodeListed)
	}
	if !h.cluster.TrustedInCentre() || h.store.JoinFence.Raised() {
		return owner.Listed{}, errs.NotReady
	}
	return h.owner.List(&q, deadline)
}

const (
	// A forecast needs leastSample keys, and counts no more than sampleBytes of each, so that a few
	// large values do not decide it. Its standard error is then about 6 %.
	leastSample, sampleBytes = 512, 1 << 10
	// forecastMargin is how many times the hub's memory a forecast must be to end a feed.
	forecastMargin = 1.5
)

// A forecast tells from the first pages of a listing how much memory all its keys will take. Tokens
// are hashes, so the pages are a random sample of the range.
type forecast struct {
	lo, hi, reached uint64
	ofGroup         bool
	keys, size      int
}

func newForecast(prefix string, lo, hi uint64) forecast {
	_, ofGroup := group.ParsePrefix(prefix)
	return forecast{lo: lo, hi: hi, ofGroup: ofGroup}
}

// add counts the live keys of a page that has reached a token. In a range of many groups it leaves theirs
// out, since they are not spread evenly there.
func (c *forecast) add(records []replica.KeyRecord, reached uint64, now time.Time) {
	c.reached = reached
	stamp := vclock.NewStamp(now)
	for i := range records {
		r := &records[i]
		if (!c.ofGroup && inGroup(r.Key)) || r.Deleted() || r.Gone(stamp) {
			continue
		}
		c.keys = c.keys + 1
		c.size = c.size + entryBytes + min(len(r.Key)+len(r.Value), sampleBytes)
	}
}

func inGroup(key []byte) bool {
	_, _, ok := group.Split(string(key))
	return ok
}

// bytes is the forecast, or 0 while the sample is too small.
func (c *forecast) bytes() int64 {
	if c.keys < leastSample || c.reached <= c.lo {
		return 0
	}
	return int64(min(float64(c.size)*float64(c.hi-c.lo)/float64(c.reached-c.lo), 1<<60))
}

// expectLocked notes the forecast of a listing, and ends a feed that is sure not to fit before it has
// taken the memory. That needs the owners of a read: fewer may all have missed the deletes.
func (s *source) expectLocked(bytes int64) {
	f := s.feed
	s.expected = bytes
	tooMuch := func(s *source) bool { return float64(s.expected) > forecastMargin*float64(f.hub.maxBytes) }
	if len(f.sources) > 0 && tooMuch(s) && slices.ContainsFunc(f.plan.quorums, func(q quorum) bool { return q.met(f.sources, tooMuch) }) {
		f.endLocked(f.hub.tooLarge(bytes))
	}
}
