package autoscale

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/run"
	"example.com/kvstore/ring"
)

// watchers is how many members measure, decide and carry intents on. If all did, a node's traffic
// would grow with the cluster.
const watchers = 3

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

	headway time.Time         // when the intent was last seen to get on
	trends  map[string]*trend // by data centre, within the epoch
}

// Run does this member's part until ctx ends or db is closed, and then returns nil. Call it once on
// every member, proxies too; the node need not be ready. It fails with kvstore.ErrInvalid if the
// policy cannot work, or as soon as its Max is below the cluster's N. It logs and outlasts all other
// trouble.
func Run(ctx context.Context, db *kvstore.DB, policy Policy, provisioner Provisioner) error {
	if ctx == nil || db == nil || provisioner == nil {
		return invalidf("Run needs a context, a DB and a Provisioner, and one of them is nil")
	}
	if err := policy.Validate(); err != nil {
		return err
	}
	status, err := db.Status(ctx)
	s := &scaler{Policy: policy.withDefaults(), db: db, provisioner: provisioner, self: status.NodeID}
	defer s.calls.Wait()
	// Members that start together should not propose at the same moments.
	next, logged := run.Now().Add(time.Duration(ring.Token(s.self)%uint64(s.Interval))), ""
	for !errors.Is(err, kvstore.ErrClosed) && ctx.Err() == nil {
		if r := db.Ring(); r != nil && r.N() > s.Max {
			return invalidf("Policy.Max is %d, but the cluster keeps %d replicas; use at least that", s.Max, r.N())
		}
		if err == nil {
			logged = ""
		} else if err.Error() != logged {
			logged = err.Error()
			s.Logger.Info("autoscale: waiting", "why", err)
		}
		if run.Pause(ctx, next.Sub(run.Now())) == nil {
			next = run.Now().Add(s.Interval)
			err = s.turn(ctx)
		}
	}
	return nil
}

// turn does what is due. An error says why it has to wait.
func (s *scaler) turn(ctx context.Context) error {
	switch err := s.read(ctx); {
	case err != nil || !s.watches():
		s.trends, s.headway = nil, run.Now()
		return err
	case s.intent.Step == rest:
		return s.decide(ctx)
	}
	return s.carryOn(ctx)
}

// watches reports whether this member is one of the first by ID, or is named by an open intent.
func (s *scaler) watches() bool {
	nodes := s.db.Ring().Nodes()
	if s.intent.Step != rest {
		if s.intent.NodeID == s.self {
			return s.intent.Step == leave // it is for others to stop it
		}
		nodes = slices.DeleteFunc(slices.Clone(nodes), func(n ring.Node) bool { return n.ID == s.intent.NodeID })
	}
	return s.intent.Actor == s.self || slices.ContainsFunc(nodes[:min(watchers, len(nodes))], func(n ring.Node) bool { return n.ID == s.self })
}

// read takes in the newest epoch. It asks nobody.
func (s *scaler) read(ctx context.Context) error {
	b, epoch, err := s.db.Intent(ctx)
	if err != nil {
		return err
	}
	in, err := decodeIntent(b)
	if epoch != s.epoch {
		s.epoch, s.epochSeen, s.trends = epoch, run.Now(), nil
	}
	if in != s.intent {
		s.intent, s.intentSeen, s.headway = in, run.Now(), run.Now()
	}
	return err
}

// swap agrees on the next intent, unless there was any epoch since the last read. So nothing comes
// of a conclusion that was drawn from other members than the present ones.
func (s *scaler) swap(ctx context.Context, next intent) (swapped bool, err error) {
	swapped, err = s.db.SwapIntent(ctx, s.epoch, next.encode())
	if swapped && next.Step != s.intent.Step {
		s.Logger.Info("autoscale: next step", "step", next.Step, "order", next.ID, "node", next.NodeID, "reason", next.Reason)
	}
	return swapped, err
}
