package watch

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/coord/owner"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/internal/wire"
)

const (
	// tick is how often feeds are looked after, and how long an owner keeps a link waiting.
	tick = 500 * time.Millisecond
	// StaleAfter is how long a watch may go without proof before it says so.
	StaleAfter = 3 * time.Second
	// maxReadingFeeds bounds the feeds that read at a time.
	maxReadingFeeds = 128
)

// An instant is a reading of this node's monotonic clock: the time since an hour before the hub
// was made. So the zero instant is long ago.
type instant = time.Duration

// A Hub has the feeds of one node, and reports to those of all nodes.
type Hub struct {
	// Counts are for kvstore.Metrics.
	Counts struct{ Reports, Listings atomic.Uint64 }

	life     *run.Lifecycle
	store    *store.Store
	cluster  *cluster.Cluster
	owner    *owner.Owner
	coord    *coord.Coordinator
	reporter reporter
	maxBytes int64
	origin   time.Time
	alarm    run.Signal // wakes keep
	reading  run.Semaphore
	loading  run.Semaphore

	tasks struct {
		sync.Mutex
		closed bool
		all    sync.WaitGroup
	}
	// mu guards all feeds, with their entries, sources, links and watchers. It is taken before tasks.
	mu struct {
		sync.Mutex
		feeds    map[feedKey]*feed
		all      []*feed // in the order of their beginning, with those that have ended since the last tick
		awaited  []*feed // those whose watchers may wait for their first proof
		view     *cluster.View
		plans    map[planScope]*quorumPlan
		links    map[uint64]*link // by the owner's UID
		expiring expiryHeap
		serial   uint64 // of the last feed, link or listing
		bytes    int64
		busyAt   instant // the latest of all sources
	}
}

// A feedKey is what the watchers of one feed have in common.
type feedKey struct {
	wire.Filter
	level coord.Level
}

// New makes the hub of a node. maxBytes bounds what all feeds hold.
func New(life *run.Lifecycle, st *store.Store, cl *cluster.Cluster, ow *owner.Owner, co *coord.Coordinator, maxBytes int64) *Hub {
	h := &Hub{life: life, store: st, cluster: cl, owner: ow, coord: co, maxBytes: maxBytes, origin: run.Now().Add(-time.Hour),
		alarm: run.NewSignal(), reading: run.NewSemaphore(maxReadingFeeds), loading: run.NewSemaphore(maxLoads)}
	h.mu.feeds = map[feedKey]*feed{}
	h.mu.links = map[uint64]*link{}
	h.reporter = reporter{life: life, store: st, cluster: cl, startTask: h.startTask}
	h.reporter.mu.links = map[wire.LinkID]*servedLink{}
	return h
}

// Serve registers the handler of links. Without it other nodes take this one for version 0.2.0.
func (h *Hub) Serve() { h.cluster.Handle(wire.OpLink, h.reporter.serve) }

// Start begins the background work, which ends with the node's life.
func (h *Hub) Start() {
	h.life.Go(func() {
		h.runTimerLoop()
		h.tasks.Lock()
		h.tasks.closed = true
		h.tasks.Unlock()
		h.tasks.all.Wait()
	})
}

// startTask runs a task, which must end with the node's life. It reports false if that is over.
func (h *Hub) startTask(task func()) bool {
	h.tasks.Lock()
	defer h.tasks.Unlock()
	if !h.tasks.closed {
		h.tasks.all.Go(task)
	}
	return !h.tasks.closed
}

func (h *Hub) now() instant { return run.Since(h.origin) }

// runTimerLoop does what is due by the clock. It sleeps while nothing is watched.
func (h *Hub) runTimerLoop() {
	for due := instant(0); !h.life.Stopped(); {
		h.mu.Lock()
		now := h.now()
		next := run.Forever
		untilExpiry := h.rereadExpiredLocked(now)
		if now >= due {
			h.tickLocked(now)
			due = now + tick
		}
		if len(h.mu.all) > 0 {
			next = h.origin.Add(min(due, now+untilExpiry))
		}
		h.mu.Unlock()
		_, _ = run.Wait(h.life.Context(), next, h.alarm)
	}
}

func (h *Hub) tickLocked(now instant) {
	h.mu.all = slices.DeleteFunc(h.mu.all, func(f *feed) bool { return f.ended != nil })
	h.followEpochLocked()
	for _, f := range h.mu.all {
		if now >= f.quietUntil {
			f.tickLocked(now)
		}
	}
	h.wakeStartingWatchersLocked()
}

// followEpochLocked begins all links and listings anew when a new epoch has changed the owners. An owner may
// have got tables since, of which it reports nothing (rule: watch-epoch).
func (h *Hub) followEpochLocked() {
	v := h.cluster.View()
	if v == nil || (h.mu.view != nil && (h.mu.view.Number == v.Number || !defences.WatchEpoch)) {
		return
	}
	if h.mu.view != nil && keepsOwnersSince(v.Place, h.mu.view.Number) {
		h.mu.view = v
		return
	}
	for _, l := range h.mu.links {
		l.closeLocked()
	}
	h.mu.view = v
	h.mu.plans = map[planScope]*quorumPlan{}
	for _, f := range h.mu.all {
		if f.ended == nil {
			f.sources = nil
			f.connectLocked()
		}
	}
}

// keepsOwnersSince reports whether no partition has changed its owners, or moved, between an earlier epoch and the one
// of place. That is so when standbys come and go, or when a member gets its turn to restart.
func keepsOwnersSince(place *store.Place, epoch uint64) bool {
	changed := place.Ring.Select(func(p int) bool { return place.Ring.Changed(p) > epoch })
	return epoch <= place.Number && place.Self >= 0 && place.Move == nil && changed.Len() == 0
}

// nextSerialLocked gives a number that no earlier start of the node has used either.
func (h *Hub) nextSerialLocked() uint64 {
	h.mu.serial = max(h.mu.serial+1, h.store.Clock.Now())
	return h.mu.serial
}

// Metrics are figures of a hub, as in kvstore.Metrics.
type Metrics struct {
	Watches, Stale, Links int
	Bytes                 int64
}

// Metrics gives the present figures.
func (h *Hub) Metrics() (m Metrics) {
	h.reporter.mu.RLock()
	m.Links = len(h.reporter.mu.links)
	h.reporter.mu.RUnlock()
	h.mu.Lock()
	defer h.mu.Unlock()
	m.Bytes = h.mu.bytes
	for _, f := range h.mu.feeds {
		m.Watches += len(f.watchers)
		if h.now()-max(f.asOf, f.began) > StaleAfter && (f.asOf > 0 || !f.isLoadingLocked(h.now())) {
			m.Stale += len(f.watchers)
		}
	}
	return m
}
