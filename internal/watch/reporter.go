package watch

import (
	"slices"
	"sync"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/internal/wire"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

const (
	// An owner drops a link that has been silent for linkSilence, or for which more than
	// maxWaiting reports, or keys of maxWaitingBytes, wait. Its watcher then lists again.
	linkSilence                 = 30 * time.Second
	maxWaiting, maxWaitingBytes = 1 << 16, 16 << 20
	// messageBytes bounds the keys of one request or reply, but for one more.
	messageBytes = 512 << 10
)

// A reporter tells the links of watching nodes, this one among them, what this owner stores.
type reporter struct {
	life    *run.Lifecycle
	store   *store.Store
	cluster *cluster.Cluster
	start   func(func()) bool // a goroutine, unless the node closes

	// mu is taken before that of a link.
	mu struct {
		sync.RWMutex
		links map[wire.LinkID]*servedLink
		index index
	}
}

// A servedLink is the owner's end of a link. It has one goroutine, which answers.
type servedLink struct {
	id     wire.LinkID
	moment store.Generation
	news   run.Signal
	feeds  map[uint64]*subscription // guarded by the reporter's mu

	mu struct {
		sync.Mutex
		number  uint64 // of the latest request
		heard   time.Time
		pending *question
		waiting []wire.Report
		at      map[changed]int // in waiting
		bytes   int             // of the keys in waiting
		skipped bool
		// sent are the reports of the reply to the request sentFor, which may get lost.
		sent     []wire.Report
		sentFor  uint64
		overflow bool
	}
}

// changed is what a report is about.
type changed struct {
	feed uint64
	key  string
}

// A question is a request that waits for its answer, which must not block.
type question struct {
	arrived, until time.Time
	answer         func(wire.LinkReply, error)
}

// serve takes a request of another node, on the connection's reader.
func (o *reporter) serve(r cluster.Request) {
	q, err := wire.DecodeLinkRequest(r.Body)
	if r.Admit(err, q.To, q.Epoch, 0) == nil {
		return
	}
	q.Wait = min(q.Wait, r.Deadline.Sub(r.Arrived)/2)
	o.take(&q, r.Arrived, func(p wire.LinkReply, err error) {
		head := o.store.Head(errs.Status(err))
		if !r.TryReply(p.Append(head.AppendHead(nil)), nil) {
			r.Answer(replica.Overloaded)
		}
	})
}

// take makes q the pending request of its link. It does not block, and leads to one answer.
func (o *reporter) take(q *wire.LinkRequest, arrived time.Time, answer func(wire.LinkReply, error)) {
	replaced, ok := o.enter(q, &question{arrived, arrived.Add(q.Wait), answer})
	if !ok {
		answer(wire.LinkReply{Gone: true}, nil)
	} else if replaced != nil {
		replaced.answer(wire.LinkReply{}, errs.Superseded)
	}
}

// enter is not ok if the link is unknown, or has had a later request.
func (o *reporter) enter(q *wire.LinkRequest, asked *question) (replaced *question, ok bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	l := o.mu.links[q.Link]
	if l == nil && q.After == 0 {
		l = o.openLocked(q)
	}
	if l == nil {
		return nil, false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if q.Number <= l.mu.number {
		return nil, false
	}
	for _, c := range q.Changes { // they may have come before
		if s := l.feeds[c.Feed]; s == nil && !c.End {
			l.feeds[c.Feed] = &subscription{c.Filter, l, c.Feed}
			o.mu.index.add(l.feeds[c.Feed])
		} else if s != nil && c.End {
			delete(l.feeds, c.Feed)
			o.mu.index.remove(s)
		}
	}
	if q.After != l.mu.sentFor && defences.WatchResend {
		for _, r := range l.mu.sent {
			l.addLocked(r)
		}
	}
	replaced = l.mu.pending
	l.mu.number = q.Number
	l.mu.heard = asked.arrived
	l.mu.pending = asked
	l.mu.sent = nil
	l.news.Set()
	return replaced, true
}

func (o *reporter) openLocked(q *wire.LinkRequest) *servedLink {
	l := &servedLink{id: q.Link, moment: o.store.Generation(q.Epoch), news: run.NewSignal(), feeds: map[uint64]*subscription{}}
	l.mu.heard = run.Now()
	if !o.start(func() { o.attend(l) }) {
		return nil
	}
	o.mu.links[l.id] = l
	o.store.Observe(o.see)
	return l
}

// see is called by the engine with each record that has become visible.
func (o *reporter) see(rec lsm.Record) {
	var space [8]*subscription
	o.mu.RLock()
	matched := o.mu.index.match(space[:0], rec.Key)
	o.mu.RUnlock()
	if len(matched) == 0 || rec.Token > store.LastToken {
		return
	}
	key, history := string(rec.Key), historyOf(store.Record(rec))
	for _, s := range matched {
		s.link.mu.Lock()
		s.link.addLocked(wire.Report{Feed: s.feed, Key: key, History: history})
		asked := s.link.mu.pending != nil
		s.link.mu.Unlock()
		if asked {
			s.link.news.Set()
		}
	}
}

// historyOf gives the writes that a record reflects. Records are checked before they are stored.
func historyOf(r replica.Record) vclock.History {
	if !r.Causal {
		return vclock.History{Floor: r.Dot}
	}
	set, _ := r.Set()
	return set.History
}

func (l *servedLink) addLocked(r wire.Report) {
	switch i, waits := l.mu.at[changed{r.Feed, r.Key}]; {
	case waits && !l.mu.waiting[i].History.Covers(r.History):
		l.mu.waiting[i].History = l.mu.waiting[i].History.Join(r.History)
		l.mu.skipped = true
	case waits, l.mu.overflow:
	case len(l.mu.waiting) == maxWaiting || l.mu.bytes > maxWaitingBytes:
		l.mu.overflow = true
		l.news.Set()
	default:
		if l.mu.at == nil {
			l.mu.at = map[changed]int{}
		}
		l.mu.at[changed{r.Feed, r.Key}] = len(l.mu.waiting)
		l.mu.waiting = append(l.mu.waiting, r)
		l.mu.bytes = l.mu.bytes + len(r.Key)
	}
}

// attend answers the requests of a link until it has to be dropped.
func (o *reporter) attend(l *servedLink) {
	defer o.drop(l)
	for {
		now := run.Now()
		asked, p, next := l.collect(now)
		// This comes after the reports, so that it holds for the time that they prove.
		if place := o.store.Place(); place.Number != l.moment.Epoch && keepsOwnersSince(place, l.moment.Epoch) {
			l.moment.Epoch = place.Number
		}
		void := (o.store.CheckGeneration(l.moment) != nil && defences.WatchEpoch) || !next.After(now)
		switch {
		case asked == nil:
		case void:
			asked.answer(wire.LinkReply{Gone: true}, nil)
		case !o.cluster.TrustedInCentre() || o.store.JoinFence.Raised():
			asked.answer(wire.LinkReply{}, errs.NotReady)
		default:
			asked.answer(p, nil)
		}
		if void || o.life.Stopped() || (asked != nil && o.unused(l)) {
			return
		}
		_, _ = run.Wait(o.life.Context(), next, l.news)
	}
}

// collect gives the pending request with its reply if that is due, and when to look again. A time
// that has come says that the link is over.
func (l *servedLink) collect(now time.Time) (asked *question, p wire.LinkReply, next time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	asked, next = l.mu.pending, l.mu.heard.Add(linkSilence)
	switch {
	case l.mu.overflow:
		return nil, p, now
	case asked == nil:
		return nil, p, next
	case len(l.mu.waiting) == 0 && now.Before(asked.until):
		return nil, p, asked.until
	}
	all := l.mu.waiting
	n := 0
	for size := 0; n < min(len(all), wire.LinkEntries) && size < messageBytes; n++ {
		size += len(all[n].Key) + 16*len(all[n].History.V)
	}
	p = wire.LinkReply{Held: max(now.Sub(asked.arrived), 0), Reports: slices.Clip(all[:n]), More: n < len(all), Skipped: l.mu.skipped}
	l.mu.pending = nil
	l.mu.sent = p.Reports
	l.mu.sentFor = l.mu.number
	l.mu.waiting = nil
	l.mu.at = nil
	l.mu.bytes = 0
	l.mu.skipped = false
	for _, r := range all[n:] {
		l.addLocked(r)
	}
	return asked, p, next
}

func (o *reporter) unused(l *servedLink) bool {
	o.mu.RLock()
	defer o.mu.RUnlock()
	return len(l.feeds) == 0
}

// drop forgets a link. Without any, the engine no longer calls see.
func (o *reporter) drop(l *servedLink) {
	o.mu.Lock()
	delete(o.mu.links, l.id)
	for _, s := range l.feeds {
		o.mu.index.remove(s)
	}
	if len(o.mu.links) == 0 {
		o.store.Observe(nil)
	}
	o.mu.Unlock()
	l.mu.Lock()
	asked := l.mu.pending
	l.mu.pending = nil
	l.mu.Unlock()
	if asked != nil {
		asked.answer(wire.LinkReply{Gone: true}, nil)
	}
}

// A subscription has the changes that match a filter reported to one feed.
type subscription struct {
	wire.Filter
	link *servedLink
	feed uint64
}

// An index finds the subscriptions of a key with one lookup, and one more for each length that a
// watched prefix has.
type index struct {
	by      map[wire.Filter][]*subscription
	lengths []int       // of the prefixes, ascending
	ofEach  map[int]int // how many subscriptions have a prefix of each length
}

func (x *index) add(s *subscription) {
	if x.by == nil {
		x.by = map[wire.Filter][]*subscription{}
		x.ofEach = map[int]int{}
	}
	x.by[s.Filter] = append(x.by[s.Filter], s)
	x.count(s.Filter, 1)
}

func (x *index) remove(s *subscription) {
	x.by[s.Filter] = without(x.by[s.Filter], s)
	if len(x.by[s.Filter]) == 0 {
		delete(x.by, s.Filter)
	}
	x.count(s.Filter, -1)
	if len(x.by) == 0 {
		*x = index{} // maps do not shrink
	}
}

func (x *index) count(f wire.Filter, n int) {
	if !f.Prefix {
		return
	}
	length := len(f.Key)
	x.ofEach[length] += n
	switch i, listed := slices.BinarySearch(x.lengths, length); {
	case !listed:
		x.lengths = slices.Insert(x.lengths, i, length)
	case x.ofEach[length] == 0:
		x.lengths = slices.Delete(x.lengths, i, i+1)
		delete(x.ofEach, length)
	}
}

// match appends the subscriptions that a key matches.
func (x *index) match(all []*subscription, key []byte) []*subscription {
	all = append(all, x.by[wire.Filter{Key: string(key)}]...)
	for _, n := range x.lengths {
		if n > len(key) {
			break
		}
		all = append(all, x.by[wire.Filter{Key: string(key[:n]), Prefix: true}]...)
	}
	return all
}

// without removes one element of a slice.
func without[T comparable](all []T, one T) []T {
	return slices.DeleteFunc(all, func(t T) bool { return t == one })
}
