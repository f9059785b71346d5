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

// maxActiveScalers is the number of members that measure the cluster's load and add or remove nodes. A measurement
// contacts every node, so if all members measured, each node's traffic would grow with the cluster.
const maxActiveScalers = 3

// A scaler holds one member's autoscaling state. It is owned by the goroutine that calls Run.
type scaler struct {
	Policy
	db          *kvstore.DB
	provisioner Provisioner
	self        string
	calls       sync.WaitGroup // running provisioner calls

	// epoch is the number of the latest cluster configuration that this member has read.
	epoch uint64
	// intent is the scaling operation that the cluster has agreed on, as this member last read it.
	intent agreedScalingState
	// epochSeen is when this member last saw the cluster's configuration change. The cool-down between scaling
	// decisions counts from then. intentSeen is when it last saw the agreed scaling state change.
	epochSeen, intentSeen time.Time
	// owners lists the members that owned data when the cluster's configuration was last read. It is used to
	// recognize changes that affect only standbys, which do not restart the cool-down.
	owners []ring.Node

	// lastProgress is when the addition or removal of a node was last seen to make progress.
	lastProgress time.Time
	// trends holds the load trend of each data centre. It is reset whenever the cool-down restarts.
	trends map[string]*loadTrend
}

// Run takes part in autoscaling until ctx is done or db is closed, and then returns nil. Call it once on every
// member, even one that stores no data (kvstore.Options.Proxy). The node need not be ready.
//
// Run fails with kvstore.ErrInvalid if the policy is invalid, or if the cluster's replica count ever exceeds
// Policy.Max. It logs all other errors and continues.
//
// If kvstore.Options.Owners is set, the provisioner must be nil, and the platform starts and stops instances. Run
// then scales by promoting standbys (members without data) to owners of data, and by demoting owners.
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
	// Stagger the members, so that members that start together do not propose at the same time.
	next := time.Now().Add(time.Duration(ring.Token(s.self) % uint64(s.Interval)))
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
		if run.Pause(ctx, time.Until(next)) == nil {
			next = time.Now().Add(s.Interval)
			err = s.runOnce(ctx)
		}
	}
	return nil
}

// runOnce runs one iteration of the scaling loop. An error is the reason why scaling has to wait.
func (s *scaler) runOnce(ctx context.Context) error {
	switch err := s.reloadScalingState(ctx); {
	case err != nil || !s.shouldDriveScaling():
		s.trends = nil
		s.lastProgress = time.Now()
		return err
	case s.intent.Step == stepIdle || s.usesStandbys():
		return s.evaluateLoad(ctx)
	}
	return s.continueScalingOperation(ctx)
}

// shouldDriveScaling reports whether this member takes an active part in scaling. These members do:
//   - the first maxActiveScalers members by ID
//   - the member that is executing the current step
//   - a node that has been ordered to leave
func (s *scaler) shouldDriveScaling() bool {
	nodes := s.db.Ring().Nodes()
	if s.usesStandbys() {
		// Let only members that own data drive scaling. The rest are standbys, which may disappear at any time.
		nodes = s.owners
	} else if s.intent.Step != stepIdle {
		if s.intent.NodeID == s.self {
			// This node is the one being added or removed. Other members start and stop its instance, so leaving
			// the cluster is the only step that it performs itself.
			return s.intent.Step == stepLeave
		}
		nodes = slices.DeleteFunc(slices.Clone(nodes), func(n ring.Node) bool { return n.ID == s.intent.NodeID })
	}
	isSelf := func(n ring.Node) bool { return n.ID == s.self }
	return s.intent.Actor == s.self || slices.ContainsFunc(nodes[:min(maxActiveScalers, len(nodes))], isSelf)
}

// reloadScalingState reads which scaling operation the cluster has agreed on, and updates s.intent and s.epoch. It
// asks only the local node.
func (s *scaler) reloadScalingState(ctx context.Context) error {
	b, epoch, err := bridge.MemberOf(s.db).Intent(ctx)
	if err != nil {
		return err
	}
	in, err := decodeScalingState(b)
	owners := s.currentOwners()
	if epoch != s.epoch && (!s.usesStandbys() || in != s.intent || !slices.Equal(owners, s.owners)) {
		s.epochSeen = time.Now()
		s.trends = nil
	}
	s.epoch = epoch
	s.owners = owners
	if in != s.intent {
		s.intent = in
		s.intentSeen = time.Now()
		s.lastProgress = time.Now()
	}
	return err
}

// compareAndSwapState replaces the cluster's agreed scaling state with next, in a compare-and-swap. The swap fails if the
// cluster's configuration has changed since this member last read it, so an outdated decision has no effect.
func (s *scaler) compareAndSwapState(ctx context.Context, next agreedScalingState) (swapped bool, err error) {
	swapped, err = bridge.MemberOf(s.db).SwapIntent(ctx, s.epoch, next.encode())
	if swapped && next.Step != s.intent.Step {
		s.Logger.Info("autoscale: next step", "step", next.Step, "order", next.ID, "node", next.NodeID, "reason", next.Reason)
	}
	return swapped, err
}
