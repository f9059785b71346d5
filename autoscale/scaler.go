package autoscale

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/bridge"
	"example.com/kvstore/ring"
)

// maxActiveScalers is how many members measure, decide and carry intents on. If all did, a node's traffic
// would grow with the cluster.
const maxActiveScalers = 3

// A scaler is one member's part. Run's goroutine owns it.
type scaler struct {
	Policy
	db          *kvstore.DB
	provisioner Provisioner
	self        string
	calls       sync.WaitGroup // of the provisioner

	// The newest epoch and intent, and when this member first saw them.
	epoch                 uint64
	intent                intent
	epochSeen, intentSeen time.Time
	// owners are those of that epoch. Standbys that come and go begin no new cool-down.
	owners []ring.Node

	lastProgress time.Time             // when the intent was last seen to get on
	trends       map[string]*loadTrend // by data centre, within the epoch
}

// Run does this member's part until ctx ends or db is closed, and then returns nil. Call it once on
// every member, proxies too; the node need not be ready. It fails with kvstore.ErrInvalid if the
// policy cannot work, or as soon as its Max is below the cluster's N. It logs and outlasts all other
// trouble.
//
// With kvstore.Options.Owners the provisioner must be nil. Run then promotes standbys and demotes
// owners, and leaves it to the platform to start and stop instances.
func Run(ctx context.Context, db *kvstore.DB, policy Policy, provisioner Provisioner) error {
	if ctx == nil || db == nil {
		return invalidf("Run needs a context and a DB, and one of them is nil")
	}
	switch owners := db.Settings().Owners; {
	case (owners == 0) == (provisioner == nil):
		return invalidf("Run needs either a Provisioner, or a node with {Options.Owners|--owners} whose standbys it can promote")
	case owners > 0 && policy.Max < owners:
		return invalidf("{Policy.Max|max} is %d; use at least {Options.Owners|--owners}, which is %d", policy.Max, owners)
	case owners > 0:
		policy.Min = max(policy.Min, owners)
	}
	if err := policy.Validate(); err != nil {
		return err
	}
	status, err := db.Status(ctx)
	s := &scaler{Policy: policy.withDefaults(), db: db, provisioner: provisioner, self: status.NodeID}
	defer s.calls.Wait()
	// Members that start together should not propose at the same moments.
	next := run.Now().Add(time.Duration(ring.Token(s.self) % uint64(s.Interval)))
	logged := ""
	for !errors.Is(err, kvstore.ErrClosed) && ctx.Err() == nil {
		if r := db.Ring(); r != nil && r.N() > s.Max {
			return invalidf("{Policy.Max|max} is %d, but the cluster keeps %d replicas; use at least that", s.Max, r.N())
		}
		if err == nil {
			logged = ""
		} else if err.Error() != logged {
			logged = err.Error()
			s.Logger.Info("autoscale: waiting", "why", err)
		}
		if run.Pause(ctx, next.Sub(run.Now())) == nil {
			next = run.Now().Add(s.Interval)
			err = s.runOnce(ctx)
		}
	}
	return nil
}

// runOnce does what is due. An error says why it has to wait.
func (s *scaler) runOnce(ctx context.Context) error {
	switch err := s.refreshIntent(ctx); {
	case err != nil || !s.isActive():
		s.trends, s.lastProgress = nil, run.Now()
		return err
	case s.intent.Step == stepIdle || s.usesStandbys():
		return s.evaluateLoad(ctx)
	}
	return s.continueOrder(ctx)
}

// isActive reports whether this member is one of the first by ID, or is named by an open intent.
func (s *scaler) isActive() bool {
	nodes := s.db.Ring().Nodes()
	if s.usesStandbys() { // standbys come and go
		nodes = s.owners
	} else if s.intent.Step != stepIdle {
		if s.intent.NodeID == s.self {
			return s.intent.Step == stepLeave // it is for others to stop it
		}
		nodes = slices.DeleteFunc(slices.Clone(nodes), func(n ring.Node) bool { return n.ID == s.intent.NodeID })
	}
	return s.intent.Actor == s.self || slices.ContainsFunc(nodes[:min(maxActiveScalers, len(nodes))], func(n ring.Node) bool { return n.ID == s.self })
}

// refreshIntent takes in the newest epoch. It asks nobody.
func (s *scaler) refreshIntent(ctx context.Context) error {
	b, epoch, err := bridge.MemberOf(s.db).Intent(ctx)
	if err != nil {
		return err
	}
	in, err := decodeIntent(b)
	owners := s.currentOwners()
	if epoch != s.epoch && (!s.usesStandbys() || in != s.intent || !slices.Equal(owners, s.owners)) {
		s.epochSeen = run.Now()
		s.trends = nil
	}
	s.epoch = epoch
	s.owners = owners
	if in != s.intent {
		s.intent, s.intentSeen, s.lastProgress = in, run.Now(), run.Now()
	}
	return err
}

// swapIntent agrees on the next intent, unless there was any epoch since the last read. So nothing comes
// of a conclusion that was drawn from other members than the present ones.
func (s *scaler) swapIntent(ctx context.Context, next intent) (swapped bool, err error) {
	swapped, err = bridge.MemberOf(s.db).SwapIntent(ctx, s.epoch, next.encode())
	if swapped && next.Step != s.intent.Step {
		s.Logger.Info("autoscale: next step", "step", next.Step, "order", next.ID, "node", next.NodeID, "reason", next.Reason)
	}
	return swapped, err
}
