package watch

import (
	"bytes"
	"slices"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/coord/owner"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/internal/wire"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
)

const (
	// maxListers bounds the listings that run at one owner, beside the loads.
	maxListers = 4
	// Up to maxSmallListers further listings are of feeds that hold at most smallFeedBytes. Together they fetch at most
	// 2 MiB, and thousands of such feeds are listed again before they become stale.
	maxSmallListers = 128
	smallFeedBytes  = 16 << 10
	// A listing that has failed goes on at the first tick after relistAfter. An owner that cannot report is listed
	// again after that time, or after relistFactor times as long as the listing took.
	relistAfter, relistFactor = 900 * time.Millisecond, 10
	// A listing waits while the unread keys of its feed take one part in unreadShare of the hub's memory.
	unreadShare = 16
)

// A source is what one owner has told a feed. Hub.mu guards it.
type source struct {
	feed *feed
	link *link
	// confirmed says that the owner reports for the feed, and listed that a listing has begun and
	// ended since. Only then has nothing slipped between the two (rule: watch-listed).
	confirmed, listed bool
	listing           bool    // it waits for its listing, or is being listed
	listedAt          instant // the feed knows all that the owner stored before
	due               instant // of the next listing
	failure           error   // of the last one
	busyAt            instant // when a listing last got a page, or waited for the reads
	expected          int64   // the forecast of the listing that runs, or 0
	// behind is the busyAt of the link or the hub while the listing or the load waits for its turn there, or nil.
	behind *instant
	// interrupted is the last listing if that has failed, or nil.
	interrupted *listing
}

// A listing is a scan of one owner's copy, and how far it has come. It outlasts a failed page, or one that takes
// longer than the time between two failures would never end. The pause hides no write, just as that between any
// two pages does not: the link reports meanwhile, and without reports a listing proves only what was stored before it began.
type listing struct {
	// These are the time, and the state of the source and of its link, before the first page.
	began     instant
	confirmed bool
	link      wire.LinkID

	partition int      // the first of the run that is being listed
	after     []byte   // the last key that was listed of that run, or nil
	entries   []*entry // of all keys so far
}

// A listingQueue holds the sources of one link that wait for their listing.
type listingQueue struct {
	waiting []*source
	listers int // the goroutines that work on it
}

// proven is the instant up to which the feed has been told all that the owner stored.
func (s *source) proven() instant {
	if s.confirmed && (s.listed || !defences.WatchListed) {
		return max(s.listedAt, s.link.proven)
	}
	return s.listedAt
}

// busy reports whether the source is being listed, or waits for listings that advance.
func (s *source) busy(now instant) bool {
	recent := func(at instant) bool { return now-at <= StaleAfter }
	waits := s.behind != nil && recent(*s.behind) && recent(s.link.proven)
	return s.failure == nil && (recent(s.busyAt) || waits)
}

// takeTurnLocked ends the wait behind other feeds. The first page has the usual time from then on.
func (s *source) takeTurnLocked(now instant) {
	if s.busy(now) {
		s.busyAt = now
	}
	s.behind = nil
}

func (s *source) listIfDueLocked(now instant) {
	l := s.link
	if s.feed.gathering {
		s.feed.gatherLocked(l)
	}
	if s.feed.gathering || s.listed || s.listing || now < s.due || (!s.confirmed && !l.older) {
		return
	}
	s.listing = true
	s.behind = &l.busyAt
	if s.feed.asOf > 0 && s.feed.bytes <= smallFeedBytes {
		l.enqueueLocked(&l.small, s, maxSmallListers)
	} else {
		l.enqueueLocked(&l.large, s, maxListers)
	}
}

// enqueueLocked adds a source to one of the link's queues, and starts a lister unless that queue has its limit.
func (l *link) enqueueLocked(q *listingQueue, s *source, limit int) {
	q.waiting = append(q.waiting, s)
	if q.listers == limit {
		return
	}
	started := l.hub.start(func() { l.list(q) })
	if started {
		q.listers++
	}
}

// list carries out the listings that wait in a queue.
func (l *link) list(q *listingQueue) {
	h := l.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	for len(q.waiting) > 0 && !h.life.Stopped() {
		s := q.waiting[0]
		q.waiting[0] = nil
		q.waiting = q.waiting[1:]
		turn := h.now()
		v := h.mu.view
		pl := s.feed.plan
		s.takeTurnLocked(turn)
		if s.feed.ended != nil {
			continue
		}
		ls := s.nextListingLocked(turn)
		h.mu.Unlock()
		err := s.list(v, pl, ls)
		h.mu.Lock()
		now := h.now()
		s.listing = false
		s.failure = err
		s.expected = 0
		if err != nil {
			s.interrupted = ls
			s.due = now + relistAfter
			continue
		}
		s.missLocked(v, ls.entries, now)
		s.finishLocked(ls.began, ls.confirmed && ls.link == l.id)
		if !s.confirmed {
			s.due = turn + max(relistAfter, relistFactor*(now-turn))
		}
		s.feed.hurryLocked()
	}
	q.listers--
}

// nextListingLocked gives the listing that was interrupted, or a new one. If the link has begun anew since, the old
// listing would have to be followed by another in any case (rule: watch-relist).
func (s *source) nextListingLocked(now instant) *listing {
	old := s.interrupted
	s.interrupted = nil
	if old != nil && old.link == s.link.id && old.confirmed == s.confirmed {
		return old
	}
	return &listing{began: now, confirmed: s.confirmed, link: s.link.id, partition: s.feed.plan.first}
}

// finishLocked takes in that a listing has ended. linked says that the owner has reported all the while.
func (s *source) finishLocked(began instant, linked bool) {
	s.feed.hub.Counts.Listings.Add(1)
	s.listedAt = max(s.listedAt, began)
	s.listed = linked
}

// list reports to the feed each key of the owner's copy that ls has yet to reach.
func (s *source) list(v *cluster.View, pl *plan, ls *listing) error {
	lo, hi := s.feed.tokens()
	for p := ls.partition; p <= pl.last; p++ {
		if !s.holds(v, p) {
			continue
		}
		ls.partition = p
		first, _ := v.Ring.Range(p)
		for p < pl.last && s.holds(v, p+1) {
			p++
		}
		_, last := v.Ring.Range(p)
		if err := s.listRange(v.Number, max(lo, first), min(hi, last), ls); err != nil {
			return err
		}
		ls.after = nil
	}
	return nil
}

func (s *source) listRange(epoch, lo, hi uint64, ls *listing) error {
	f := s.feed
	h := s.feed.hub
	if ls.after != nil {
		lo = ring.Token(string(ls.after))
	}
	q := replica.ScanRequest{To: s.link.uid, Epoch: epoch, Lo: lo, Hi: hi, After: ls.after, Prefix: []byte(f.Key)}
	size := newForecast(f.Key, lo, hi)
	for {
		page, err := s.page(q)
		if err != nil {
			return err
		}
		reached := hi
		if page.More {
			reached = ring.Token(string(page.Last))
		}
		size.add(page.Records, reached, h.cluster.AgreedTime())
		h.mu.Lock()
		s.expectLocked(size.bytes())
		now := f.awaitReadsLocked(s)
		for i := 0; i < len(page.Records) && f.ended == nil; i++ {
			if r := &page.Records[i]; f.Prefix || string(r.Key) == f.Key {
				ls.entries = append(ls.entries, s.reportLocked(r, now))
			}
		}
		over := f.ended != nil || s.link.closed
		h.mu.Unlock()
		switch {
		case over:
			return errs.Stale
		case !page.More:
			return nil
		case (len(q.After) > 0 && store.CompareKeys(page.Last, q.After) <= 0) || len(page.Last) == 0:
			return replica.ErrMalformed
		}
		ls.after = bytes.Clone(page.Last) // else an interrupted listing would keep the page
		q.After = ls.after
		q.Lo = reached
	}
}

// awaitReadsLocked holds a page back while the reads lag, and gives up the lock meanwhile. Until a listed key
// is read it takes memory, also one that turns out to be deleted. So the owners' pages go in one at a time.
// The sources that wait count as busy all the while. It gives the time at which it returns.
func (f *feed) awaitReadsLocked(waiting ...*source) (now instant) {
	for h := f.hub; ; {
		now = h.now()
		for _, s := range waiting {
			s.busyAt, s.link.busyAt = now, now
		}
		h.mu.busyAt = now
		if int64(len(f.unread)) <= min(readKeys, h.maxBytes/unreadShare/entryBytes) || f.ended != nil || h.life.Stopped() {
			return now
		}
		if f.taken == nil {
			f.taken = make(chan struct{})
		}
		taken := f.taken
		h.mu.Unlock()
		_, _ = run.Wait(h.life.Context(), run.Now().Add(tick), taken) // the loop looks again in any case
		h.mu.Lock()
	}
}

func (f *feed) resumeListingsLocked() {
	if f.taken != nil {
		close(f.taken)
		f.taken = nil
	}
}

// reportLocked takes in a listed record, and gives its entry. One that is older than the feed's state
// is read too: the owners may have lost that state, and the feed then follows the reads.
func (s *source) reportLocked(r *replica.KeyRecord, now instant) *entry {
	f, key, history := s.feed, string(r.Key), historyOf(r.Record)
	e := f.entries.find(key)
	if e == nil {
		e = f.addLocked(key, true)
	}
	e.weight = uint16(min(r.Size(), maxWeight))
	switch {
	case f.ended != nil:
	case e.history().After(history):
		f.openLocked(e, nil, s.listedAt, now)
	default:
		f.openLocked(e, &history, s.listedAt, now)
	}
	return e
}

// page asks the owner for a page of its copy. After a time-out it asks again with more time.
func (s *source) page(q replica.ScanRequest) (replica.ScanReply, error) {
	h := s.feed.hub
	if q.To == h.store.Self.UID {
		return h.ownPage(q)
	}
	owner := h.cluster.View().Reach(q.To)
	if owner == nil {
		return replica.ScanReply{}, errs.Down
	}
	allowance := &owner.Health.Allowances.Listings
	for step := allowance.Next(); ; step = allowance.After(step) {
		a := h.cluster.AskStep(h.life.Context(), step, q.To, q.Epoch, replica.OpScan, q.Append(nil))
		h.cluster.NoteStep(allowance, step, a)
		if a.Err != errs.Timeout || step.IsLast() || !s.wanted() {
			return cluster.Decode(a, replica.DecodeScanReply)
		}
	}
}

// wanted reports whether a listing of the source is still of use.
func (s *source) wanted() bool {
	s.feed.hub.mu.Lock()
	defer s.feed.hub.mu.Unlock()
	return s.feed.ended == nil && !s.link.closed
}

// ownPage reads a page of this node's copy.
func (h *Hub) ownPage(q replica.ScanRequest) (replica.ScanReply, error) {
	if !h.cluster.TrustedInCentre() || h.store.JoinFence.Raised() {
		return replica.ScanReply{}, errs.NotReady
	}
	return h.owner.Page(new(owner.Memory), &q, owner.Form{}, run.Now().Add(h.life.MaxRequest))
}

// missLocked is that of the feed, for a listing of this owner alone.
func (s *source) missLocked(v *cluster.View, listed []*entry, now instant) {
	serial := s.feed.hub.nextSerialLocked()
	for _, e := range listed {
		e.listedIn = serial
	}
	s.feed.missLocked(serial, s.listedAt, now, func(key string) bool { return s.holds(v, v.Ring.Partition(ring.Token(key))) })
}

// missLocked has the keys read that the feed has, or may be about to have, and that the listing with a serial
// lacks although its owners hold their partition. Their tombstones may have been purged (rule: watch-missing).
func (f *feed) missLocked(serial uint64, since, now instant, held func(key string) bool) {
	for _, e := range f.entries.all() {
		if e.listedIn != serial && (e.alive() || e.queued) && defences.WatchMissing && held(e.key) {
			f.openLocked(e, nil, since, now)
		}
	}
}

// holds reports whether the owner stores the writes of a partition.
func (s *source) holds(v *cluster.View, p int) bool {
	return slices.ContainsFunc(v.Holders(p), func(i int32) bool { return v.Nodes[i].UID == s.link.uid })
}
