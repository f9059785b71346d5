package move

import (
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/pace"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/cluster/fleet"
	"example.com/kvstore/internal/repair/hints"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
	"example.com/kvstore/topology"
)

// A Config has what concerns changes of members.
type Config struct {
	// Options are this node's, of this start.
	Options Options
	// BytesPerSecond caps what this node pulls; 0 is no cap.
	BytesPerSecond int64
	// Policy is what this node's options ask for.
	Policy topology.Policy
	// StopWithin is the platform's grace period.
	StopWithin time.Duration
	// FreeBytes gives the room on the volume.
	FreeBytes func() (int64, error)
	// Moved is an event. It must not block.
	Moved func(Progress)
}

// A Mover does one node's part in changes.
type Mover struct {
	// Counts are for kvstore.Metrics.
	Counts struct{ BytesIn, BytesOut atomic.Uint64 }

	life    *run.Life
	store   *store.Store
	cluster *cluster.Cluster
	hints   *hints.Hints
	cfg     Config

	optionsAgreed      chan struct{} // closed when new options are goals; nil if there are none
	closedStamp        atomic.Uint64 // a closed timestamp that this node has made durable for a Pull
	reading            run.Semaphore // held while a page is read
	rebuildPass        streamPass    // of Fill
	queue              fleet.Queue   // owned by driveLoop
	streaming          pace.Debt
	pollAllowance      pace.Allowance
	started            time.Time
	stopID             atomic.Uint64             // names this process once it is shutting down
	awaitFullStopUntil atomic.Pointer[time.Time] // see fleet.Instance; nil until it is shutting down
	heldBack           atomic.Bool               // see fleet.Instance
	optionsErr         atomic.Pointer[error]     // why new options have not become goals so far

	mu struct {
		sync.Mutex
		stats          streamStats
		holds          []string             // nodes that running calls wait for, once for each call
		silentSince    map[uint64]time.Time // since when members have not answered, by UID
		missed         fleet.Absences       // it is replaced, never modified
		departingSince time.Time            // since when this node takes no calls
		upgrade        *upgradeAttempt      // of format 3, for calls; nil if none is under way
		diskFullAt     time.Time            // when it last had no room for what it pulled
	}
}

// New registers the handlers.
func New(life *run.Life, st *store.Store, cl *cluster.Cluster, hi *hints.Hints, cfg Config) *Mover {
	m := &Mover{life: life, store: st, cluster: cl, hints: hi, cfg: cfg, started: run.Now(), reading: run.NewSemaphore(maxConcurrentPageReads)}
	if cl.Reads(2) {
		cl.HandleQueued(replica.OpPull, m.servePull)
		cl.HandleAll(replica.OpReport, m.encodeLocalReport)
		cl.HandleAll(replica.OpSizes, m.ownSizes)
	}
	return m
}

// Start begins the background work.
func (m *Mover) Start() {
	m.life.Go(m.driveLoop)
	m.life.Go(m.streamLoop)
	m.life.Go(m.absenceLoop)
	var last Options
	if v := m.cluster.View(); v != nil && v.Self >= 0 && m.optionsAreNew(v) {
		last = m.lastAppliedOptions(v)
		m.optionsAgreed = make(chan struct{})
	}
	m.life.Go(func() { m.applyOptions(last) })
}

// Age is for how long this node has had partitions to pull, without a break.
func (m *Mover) Age() time.Duration { return m.streaming.Age(run.Now()) }

// awaitNextEpoch waits for an epoch after that of v, which may be nil, or until the given time. It
// reports false when the node stops.
func (m *Mover) awaitNextEpoch(v *cluster.View, until time.Time) bool {
	if v == nil {
		return m.life.Pause(minPollInterval + m.store.Self.Jitter())
	}
	_ = m.cluster.AwaitEpoch(m.life.Context(), v.Number+1, until)
	return !m.life.Stopped()
}
