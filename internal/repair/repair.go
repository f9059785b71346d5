package repair

import (
	"slices"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/pace"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/repair/hints"
	"example.com/kvstore/internal/repair/move"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
)

// An Event tells of lost data. Its fields are those of kvstore.DamageInfo.
type Event struct {
	Partitions int
	Missing    int
	Lost       bool
}

// Events are told when data is found to be lost, and when it is back. They must not block.
type Events struct{ Damaged, Healed func(Event) }

// Repair runs one node's exchanges, rounds and heals, and answers those of others.
type Repair struct {
	// Counts are for kvstore.Metrics.
	Counts struct {
		Exchanges, FailedExchanges, Bytes, Tokens, Sent, Received atomic.Uint64
		ServedRecords, FailedRounds, Damages, Healed, Missing     atomic.Uint64
	}

	life    *run.Life
	store   *store.Store
	cluster *cluster.Cluster
	hints   *hints.Hints
	mover   *move.Mover
	events  Events

	outgoingSlots  run.Semaphore // a place for each exchange that this node has begun
	sessions       sessionTable  // the exchanges that others have begun
	requests       repairRequests
	recovering     pace.Debt
	rounds         activeRounds
	recentHorizons recentHorizons
	roundSizes     roundSizes
	idCounter      atomic.Uint64
	lastHint       atomic.Int64 // when hints last arrived, in Unix nanoseconds

	allowances    exchangeAllowances
	failedFetches []*recoveryFetch // only recoveryLoop uses them
}

// New reads the needs that earlier starts left, and registers the handlers.
func New(life *run.Life, st *store.Store, cl *cluster.Cluster, hi *hints.Hints, mover *move.Mover, events Events) *Repair {
	r := &Repair{life: life, store: st, cluster: cl, hints: hi, mover: mover, events: events, outgoingSlots: run.NewSemaphore(maxSessions)}
	r.sessions.init(life)
	r.allowances.mu.byJob = map[exchangeJob]*pace.Allowance{}
	r.rounds.byID = map[uint64]*roundState{}
	r.roundSizes.byOwners = map[uint64]int{}
	cl.Handle(replica.OpBatch, r.serveBatch)
	cl.Handle(replica.OpSharedBatch, r.serveSharedBatch)
	cl.HandleLater(replica.OpNeeds, r.serveRepairRequests)
	cl.HandleLater(replica.OpExchange, r.serveExchange)
	cl.HandleLater(replica.OpRound, r.serveRound)
	r.loadRepairRequests()
	return r
}

// Start begins the background work.
func (r *Repair) Start() {
	r.life.Go(r.catchUpLoop)
	r.life.Go(r.verifyLoop)
	r.life.Go(r.roundLoop)
	r.life.Go(r.recoveryLoop)
}

// CatchUpAge is for how long this node has had partitions to heal, or in need, without a break.
func (r *Repair) CatchUpAge() time.Duration {
	now := run.Now()
	return max(r.recovering.Age(now), r.requests.debt.Age(now))
}

// newRandomID gives a number that no other call on any node is likely to give.
func (r *Repair) newRandomID() uint64 { return run.Mix(r.store.Self.Actor + r.idCounter.Add(1)) }

// requestDeadline is that of a request which is sent now.
func (r *Repair) requestDeadline() time.Time { return run.Now().Add(r.life.MaxRequest) }

// otherOwners are the owners without this node.
func (r *Repair) otherOwners(owners []uint64) []uint64 {
	return slices.DeleteFunc(slices.Clone(owners), func(uid uint64) bool { return uid == r.store.Self.UID })
}
