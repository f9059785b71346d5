package repair

import (
	"math"
	"slices"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/load/pace"
	"example.com/kvstore/internal/repair/hints"
	"example.com/kvstore/internal/repair/move"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
)

// A DataLossEvent describes lost or recovered data. See kvstore.DamageInfo for its fields.
type DataLossEvent struct {
	Partitions int
	Missing    int
	Lost       bool
}

// DataLossCallbacks holds the functions to call when data loss is detected and when it is recovered. They must not
// block.
type DataLossCallbacks struct{ Damaged, Recovered func(DataLossEvent) }

// Repair runs one node's anti-entropy, tombstone GC coordination and recovery from data loss. It also answers the
// other nodes' requests for these.
type Repair struct {
	// Counts holds the counters that kvstore.Metrics reports.
	Counts struct {
		Exchanges, FailedExchanges, Bytes, Tokens, Sent, Received atomic.Uint64
		ServedRecords, FailedRounds, Damages, Recovered, Missing  atomic.Uint64
	}

	life    *run.Lifecycle
	store   *store.Store
	cluster *cluster.Cluster
	hints   *hints.Hints
	mover   *move.Mover
	events  DataLossCallbacks

	// outgoingSlots limits the concurrent anti-entropy sessions that this node initiates.
	outgoingSlots run.Semaphore
	// sessions holds the anti-entropy sessions that other nodes have initiated.
	sessions       sessionTable
	requests       repairRequests
	recovering     pace.BacklogTimer
	rounds         activeGCRounds
	roundsWanted   run.Signal
	recentHorizons recentGCHorizons
	roundSizes     gcRoundSizeLimits
	idCounter      atomic.Uint64
	// lastHint is the time at which hints last arrived, in Unix nanoseconds. If their sender was told to pause, it
	// is the end of that pause.
	lastHint atomic.Int64

	// These fields hold when the recovery of lost data, and the repair of missed writes, last advanced.
	recoveryProgress, requestProgress progressTime
	// lastMovedBytes is how much rebalancing had received when recoveryLoop last looked. Only that loop uses it.
	lastMovedBytes uint64

	timeouts exchangeTimeouts
	// failedRecoveries holds the interrupted recoveries that can be resumed. Only recoveryLoop uses it.
	failedRecoveries []*recoveryAttempt
	// These fields limit the warnings about the current recovery. Only recoveryLoop uses them.
	recoveryWarnings, noIntactOwnerWarnings warningBackoff
}

// New returns a Repair. It loads the stored repair requests and registers the message handlers.
func New(life *run.Lifecycle, st *store.Store, cl *cluster.Cluster, hi *hints.Hints, mover *move.Mover, events DataLossCallbacks) *Repair {
	r := &Repair{life: life, store: st, cluster: cl, hints: hi, mover: mover, events: events, outgoingSlots: run.NewSemaphore(maxSessions)}
	r.sessions.init(life)
	r.roundsWanted = run.NewSignal()
	r.timeouts.mu.byJob = map[exchangeTimeoutKey]*pace.SlowLinkBackoff{}
	r.rounds.byID = map[uint64]*gcRoundState{}
	r.roundSizes.byOwners = map[uint64]int{}
	cl.Handle(replica.OpBatch, r.serveRecordBatch)
	cl.Handle(replica.OpSharedBatch, r.storeAndRelayHints)
	cl.HandleOnWorker(replica.OpNeeds, r.serveRepairRequests)
	cl.HandleOnWorker(replica.OpExchange, r.serveExchange)
	cl.HandleOnWorker(replica.OpRound, r.serveGCRoundStep)
	r.loadRepairRequests()
	return r
}

// Start begins the background work.
func (r *Repair) Start() {
	r.life.Go(r.catchUpLoop)
	r.life.Go(r.verifyLoop)
	r.life.Go(r.roundLoop)
	r.life.Go(r.recoveryLoop)
	r.life.Go(r.replacementLoop)
}

// TimeSinceFallingBehind returns how long this node has been behind the other owners, because it has lost data or is
// known to have missed writes.
func (r *Repair) TimeSinceFallingBehind() time.Duration {
	now := time.Now()
	return max(r.recovering.Age(now), r.requests.pendingAge.Age(now))
}

// TimeWithoutProgress returns how long this node has been behind the other owners without getting any further.
func (r *Repair) TimeWithoutProgress() time.Duration {
	now := time.Now()
	recovery := min(r.recovering.Age(now), r.recoveryProgress.age(now))
	requests := min(r.requests.pendingAge.Age(now), r.requestProgress.age(now))
	return max(recovery, requests)
}

// A progressTime holds the time at which a job last advanced. It is safe for concurrent use.
type progressTime struct{ last atomic.Pointer[time.Time] }

func (p *progressTime) record() { p.last.Store(new(time.Now())) }

// age returns the time since the job last advanced, which is unlimited if it never has.
func (p *progressTime) age(now time.Time) time.Duration {
	last := p.last.Load()
	if last == nil {
		return math.MaxInt64
	}
	return max(now.Sub(*last), 0)
}

// newRandomID returns an ID that is very likely unique across all nodes.
func (r *Repair) newRandomID() uint64 { return run.MixBits(r.store.Self.Actor + r.idCounter.Add(1)) }

// requestDeadline returns the deadline for a request that is sent now.
func (r *Repair) requestDeadline() time.Time { return time.Now().Add(r.life.MaxRequest) }

// otherOwners returns a copy of owners without this node.
func (r *Repair) otherOwners(owners []uint64) []uint64 {
	return slices.DeleteFunc(slices.Clone(owners), func(uid uint64) bool { return uid == r.store.Self.UID })
}
