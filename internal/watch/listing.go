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
	// A listing waits while the unread keys of its feed take one part in unreadMemoryDivisor of the hub's memory.
	unreadMemoryDivisor = 16
)

// A feedSource is what one owner has told a feed. Hub.mu guards it.
type feedSource struct {
	feed *feed
	link *link
	// confirmed says that the owner reports for the feed, and listed that a listing has begun and
	// ended since. Only then has nothing slipped between the two (rule: watch-listed).
	confirmed, listed bool
	listing           bool    // it waits for its listing, or is being listed
	listedAt          instant // the feed knows all that the owner stored before
	nextListingAt     instant // of the next listing
	failure           error   // of the last one
	busyAt            instant // when a listing last got a page, or waited for the reads
	expectedBytes     int64   // the forecast of the listing that runs, or 0
	// queueBusyAt is the busyAt of the link or the hub while the listing or the load waits for its turn there, or nil.
	queueBusyAt *instant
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
	waiting []*feedSource
	listers int // the goroutines that work on it
}

// reportedUpTo is the instant up to which the feed has been told all that the owner stored.
func (s *feedSource) reportedUpTo() instant {
	if s.confirmed && (s.listed || !defences.WatchListed) {
		return max(s.listedAt, s.link.reportedUpTo)
	}
	return s.listedAt
}

// isMakingProgress reports whether the source is being listed, or waits for listings that advance.
func (s *feedSource) isMakingProgress(now instant) bool {
	recent := func(at instant) bool { return now-at <= StaleAfter }
	waits := s.queueBusyAt != nil && recent(*s.queueBusyAt) && recent(s.link.reportedUpTo)
	return s.failure == nil && (recent(s.busyAt) || waits)
}

// markDequeuedLocked ends the wait behind other feeds. The first page has the usual time from then on.
func (s *feedSource) markDequeuedLocked(now instant) {
	if s.isMakingProgress(now) {
		s.busyAt = now
	}
	s.queueBusyAt = nil
}

func (s *feedSource) listIfDueLocked(now instant) {
	l := s.link
	if s.feed.awaitingLoad {
		s.feed.maybeStartLoadLocked(l)
	}
	if s.feed.awaitingLoad || s.listed || s.listing || now < s.nextListingAt || (!s.confirmed && !l.unsupported) {
		return
	}
	s.listing = true
	s.queueBusyAt = &l.busyAt
	if s.feed.asOf > 0 && s.feed.bytes <= smallFeedBytes {
		l.enqueueLocked(&l.small, s, maxSmallListers)
	} else {
		l.enqueueLocked(&l.large, s, maxListers)
	}
}

// enqueueLocked adds a source to one of the link's queues, and starts a lister unless that queue has its limit.
func (l *link) enqueueLocked(q *listingQueue, s *feedSource, limit int) {
	q.waiting = append(q.waiting, s)
	if q.listers == limit {
		return
	}
	started := l.hub.startTask(func() { l.runListings(q) })
	if started {
		q.listers++
	}
}

// runListings carries out the listings that wait in a queue.
func (l *link) runListings(q *listingQueue) {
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
		s.markDequeuedLocked(turn)
		if s.feed.ended != nil {
			continue
		}
		ls := s.nextListingLocked(turn)
		h.mu.Unlock()
		err := s.listPartitions(v, pl, ls)
		h.mu.Lock()
		now := h.now()
		s.listing = false
		s.failure = err
		s.expectedBytes = 0
		if err != nil {
			s.interrupted = ls
			s.nextListingAt = now + relistAfter
			continue
		}
		s.rereadMissingLocked(v, ls.entries, now)
		s.finishListingLocked(ls.began, ls.confirmed && ls.link == l.id)
		if !s.confirmed {
			s.nextListingAt = turn + max(relistAfter, relistFactor*(now-turn))
		}
		s.feed.wakeStartingWatchersLocked()
	}
	q.listers--
}

// nextListingLocked gives the listing that was interrupted, or a new one. If the link has begun anew since, the old
// listing would have to be followed by another in any case (rule: watch-relist).
func (s *feedSource) nextListingLocked(now instant) *listing {
	old := s.interrupted
	s.interrupted = nil
	if old != nil && old.link == s.link.id && old.confirmed == s.confirmed {
		return old
	}
	return &listing{began: now, confirmed: s.confirmed, link: s.link.id, partition: s.feed.plan.first}
}

// finishListingLocked takes in that a listing has ended. linked says that the owner has reported all the while.
func (s *feedSource) finishListingLocked(began instant, linked bool) {
	s.feed.hub.Counts.Listings.Add(1)
	s.listedAt = max(s.listedAt, began)
	s.listed = linked
}

// listPartitions reports to the feed each key of the owner's copy that ls has yet to reach.
func (s *feedSource) listPartitions(v *cluster.View, pl *quorumPlan, ls *listing) error {
	lo, hi := s.feed.tokenRange()
	for p := ls.partition; p <= pl.last; p++ {
		if !s.holdsPartition(v, p) {
			continue
		}
		ls.partition = p
		first, _ := v.Ring.Range(p)
		for p < pl.last && s.holdsPartition(v, p+1) {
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

func (s *feedSource) listRange(epoch, lo, hi uint64, ls *listing) error {
	f := s.feed
	h := s.feed.hub
	if ls.after != nil {
		lo = ring.Token(string(ls.after))
	}
	q := replica.ScanRequest{To: s.link.uid, Epoch: epoch, Lo: lo, Hi: hi, After: ls.after, Prefix: []byte(f.Key)}
	size := newSizeForecast(f.Key, lo, hi)
	for {
		page, err := s.fetchPage(q)
		if err != nil {
			return err
		}
		reached := hi
		if page.More {
			reached = ring.Token(string(page.Last))
		}
		size.addPage(page.Records, reached, h.cluster.AgreedTime())
		h.mu.Lock()
		s.applyForecastLocked(size.bytes())
		now := f.awaitReadsLocked(s)
		for i := 0; i < len(page.Records) && f.ended == nil; i++ {
			if r := &page.Records[i]; f.Prefix || string(r.Key) == f.Key {
				ls.entries = append(ls.entries, s.noteListedRecordLocked(r, now))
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
func (f *feed) awaitReadsLocked(waiting ...*feedSource) (now instant) {
	for h := f.hub; ; {
		now = h.now()
		for _, s := range waiting {
			s.busyAt, s.link.busyAt = now, now
		}
		h.mu.busyAt = now
		if int64(len(f.unread)) <= min(maxReadKeys, h.maxBytes/unreadMemoryDivisor/entryBytes) || f.ended != nil || h.life.Stopped() {
			return now
		}
		if f.unreadTaken == nil {
			f.unreadTaken = make(chan struct{})
		}
		taken := f.unreadTaken
		h.mu.Unlock()
		_, _ = run.Wait(h.life.Context(), run.Now().Add(tick), taken) // the loop looks again in any case
		h.mu.Lock()
	}
}

func (f *feed) resumeListingsLocked() {
	if f.unreadTaken != nil {
		close(f.unreadTaken)
		f.unreadTaken = nil
	}
}

// noteListedRecordLocked takes in a listed record, and gives its entry. One that is older than the feed's state
// is read too: the owners may have lost that state, and the feed then follows the reads.
func (s *feedSource) noteListedRecordLocked(r *replica.KeyRecord, now instant) *entry {
	f, key, history := s.feed, string(r.Key), historyOf(r.Record)
	e := f.entries.find(key)
	if e == nil {
		e = f.addEntryLocked(key, true)
	}
	e.weight = uint16(min(r.Size(), maxWeight))
	switch {
	case f.ended != nil:
	case e.history().After(history):
		f.markDirtyLocked(e, nil, s.listedAt, now)
	default:
		f.markDirtyLocked(e, &history, s.listedAt, now)
	}
	return e
}

// fetchPage asks the owner for a page of its copy. After a time-out it asks again with more time.
func (s *feedSource) fetchPage(q replica.ScanRequest) (replica.ScanReply, error) {
	h := s.feed.hub
	if q.To == h.store.Self.UID {
		return h.readLocalPage(q)
	}
	owner := h.cluster.View().Reach(q.To)
	if owner == nil {
		return replica.ScanReply{}, errs.Down
	}
	allowance := &owner.Health.Allowances.Listings
	for step := allowance.Next(); ; step = allowance.After(step) {
		a := h.cluster.AskStep(h.life.Context(), step, q.To, q.Epoch, replica.OpScan, q.Append(nil))
		h.cluster.NoteStep(allowance, step, a)
		if a.Err != errs.Timeout || step.IsLast() || !s.isStillNeeded() {
			return cluster.Decode(a, replica.DecodeScanReply)
		}
	}
}

// isStillNeeded reports whether a listing of the source is still of use.
func (s *feedSource) isStillNeeded() bool {
	s.feed.hub.mu.Lock()
	defer s.feed.hub.mu.Unlock()
	return s.feed.ended == nil && !s.link.closed
}

// readLocalPage reads a page of this node's copy.
func (h *Hub) readLocalPage(q replica.ScanRequest) (replica.ScanReply, error) {
	if !h.cluster.TrustedInCentre() || h.store.JoinFence.Raised() {
		return replica.ScanReply{}, errs.NotReady
	}
	return h.owner.Page(new(owner.Memory), &q, owner.Form{}, run.Now().Add(h.life.MaxRequest))
}

// rereadMissingLocked is that of the feed, for a listing of this owner alone.
func (s *feedSource) rereadMissingLocked(v *cluster.View, listed []*entry, now instant) {
	serial := s.feed.hub.nextSerialLocked()
	for _, e := range listed {
		e.listedIn = serial
	}
	s.feed.rereadMissingLocked(serial, s.listedAt, now, func(key string) bool { return s.holdsPartition(v, v.Ring.Partition(ring.Token(key))) })
}

// rereadMissingLocked has the keys read that the feed has, or may be about to have, and that the listing with a serial
// lacks although its owners hold their partition. Their tombstones may have been purged (rule: watch-missing).
func (f *feed) rereadMissingLocked(serial uint64, since, now instant, held func(key string) bool) {
	for _, e := range f.entries.all() {
		if e.listedIn != serial && (e.hasValue() || e.queued) && defences.WatchMissing && held(e.key) {
			f.markDirtyLocked(e, nil, since, now)
		}
	}
}

// holdsPartition reports whether the owner stores the writes of a partition.
func (s *feedSource) holdsPartition(v *cluster.View, p int) bool {
	return slices.ContainsFunc(v.Holders(p), func(i int32) bool { return v.Nodes[i].UID == s.link.uid })
}
