package move

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/cluster/fleet"
	"example.com/kvstore/internal/wording"
	"example.com/kvstore/replica"
	"example.com/kvstore/topology"
)

const (
	// maxPollAttempts is how many times a member is polled without an answer before it is considered down.
	maxPollAttempts = 3
	// agreeTimeout is how long a proposed change to the cluster's configuration is retried. It is extended on a
	// slow disk.
	agreeTimeout = 30 * time.Second
	// versionWaitTimeout is how long a configuration change waits to learn that all members run software that
	// supports it.
	versionWaitTimeout = 3 * time.Second
)

// clusterViewIfMember returns this node's view of the cluster. It fails unless the node is a member and has verified that
// its data directory is not an old copy.
func (m *Mover) clusterViewIfMember() (*cluster.View, error) {
	if v := m.cluster.View(); v != nil && v.Self >= 0 && m.cluster.IsDataDirConfirmedCurrent() {
		return v, nil
	}
	return nil, m.cluster.NotReadyError()
}

// pollForMajority polls the members, and retries a few times until a majority of voters and all members in
// awaitedIDs answer. It returns the last poll and the awaited members that never answered. It fails if no majority
// answers.
func (m *Mover) pollForMajority(ctx context.Context, awaitedIDs []string) (s *memberStatuses, unresponsive []string, err error) {
	unresponsive = awaitedIDs
	for n := 1; ; n++ {
		v, err := m.clusterViewIfMember()
		err = cmp.Or(run.TranslateContextErr(ctx), err)
		if err != nil {
			return nil, nil, err
		}
		s = m.pollMembers(ctx, v)
		unresponsive = s.unresponsiveAmong(unresponsive)
		switch {
		case s.hasMajorityReachedEpoch(1) && (n == maxPollAttempts || len(unresponsive) == 0):
			return s, unresponsive, run.TranslateContextErr(ctx)
		case n == maxPollAttempts:
			return nil, nil, fmt.Errorf("%w: most of the %d members do not answer, so no change can be agreed; %w",
				errs.Unavailable, v.Voters(), cmp.Or(s.forcedRecoveryAdvice(), errStartOrRecover))
		}
		_ = run.Pause(ctx, repollDelay)
	}
}

// AgreeOnEpoch makes the cluster agree on a new configuration (an epoch). It repeatedly calls nextEpoch with the
// newest view and proposes the result, until nextEpoch fails or returns nil because nothing is left to change. The
// members in ignoredIDs are exempt from the check that all members' software can read the new epoch.
func (m *Mover) AgreeOnEpoch(ctx context.Context, nextEpoch func(*cluster.View) (*topology.Epoch, error), ignoredIDs ...string) error {
	return m.proposeUntilAgreed(ctx, versionWaitTimeout, nextEpoch, ignoredIDs...)
}

// proposeUntilAgreed repeatedly calls nextEpoch and proposes the result, until nextEpoch returns nil or an error.
// versionTimeout limits the wait to learn that every member's software supports the proposed epoch.
func (m *Mover) proposeUntilAgreed(
	ctx context.Context, versionTimeout time.Duration, nextEpoch func(*cluster.View) (*topology.Epoch, error), ignoredIDs ...string,
) error {
	for began := run.Now(); ; {
		v, err := m.clusterViewIfMember()
		if err != nil {
			return err
		}
		next, err := nextEpoch(v)
		if next == nil || err != nil {
			return err
		}
		err = m.cluster.ProposeEpoch(ctx, v, next, ignoredIDs...)
		switch {
		case errors.Is(err, topology.ErrOlderMembers):
			if run.Since(began) > versionTimeout {
				return m.outdatedSoftwareError(ctx, v, err)
			}
			interrupted := run.Pause(ctx, minPollInterval) != nil
			if interrupted {
				return m.outdatedSoftwareError(ctx, v, err)
			}
		case err != nil && (ctx.Err() != nil || run.Since(began) > m.store.Keys.SyncTime.ScaleTimeout(agreeTimeout)):
			return wording.Errorf("%w: the members have not agreed on the change so far, but still may; {Status|'kvctl status'} shows whether they have", err)
		}
	}
}

// outdatedSoftwareError returns the error for a change that was refused because some member's software may be too
// old. A member that went down before announcing its version causes the same refusal. If members are down, the
// error therefore also explains how to restart them, or how to remove them all in one step.
func (m *Mover) outdatedSoftwareError(ctx context.Context, v *cluster.View, refused error) error {
	s := m.pollMembers(ctx, v)
	if advice := cmp.Or(s.forcedRecoveryAdvice(), s.memberRemovalAdvice()); advice != nil && ctx.Err() == nil {
		return fmt.Errorf("%w: %w; %w", errs.NotReady, refused, advice)
	}
	return fmt.Errorf("%w: %w", errs.NotReady, refused)
}

// errStartOrRecover advises the operator to restart the missing members or to recover without them. It is the
// fallback for when there is no more specific advice that names those members.
var errStartOrRecover = wording.Errorf("start the members that are down; " +
	"if they are permanently gone, restore the archive if there is one, " +
	"or else stop what is left of them and name them to {DB.ForceRecoverWithDataLoss|'kvctl recover'}")

// majorityLostError returns the error for a removal that would lose a majority of some partition's owners. advice
// may be nil.
func majorityLostError(advice error) error {
	return fmt.Errorf("%w: %w, and acknowledged writes with them; %w", errs.Unavailable, topology.ErrMajorityLost,
		cmp.Or(advice, errStartOrRecover))
}

// wrapTopologyError wraps an error from package topology in the matching public error kind. It returns next
// unchanged.
func wrapTopologyError(next *topology.Epoch, err error) (*topology.Epoch, error) {
	switch {
	case errors.Is(err, topology.ErrMajorityLost):
		err = majorityLostError(nil)
	case err != nil:
		err = errs.Invalidf("%w", err)
	}
	return next, err
}

// propagateEpoch tells the members about this node's epoch, which they learn as a side effect of being polled. A
// node that has left the cluster keeps polling until a majority knows the epoch, because the others might otherwise
// never learn it.
func (m *Mover) propagateEpoch(ctx context.Context) error {
	epoch := m.cluster.View().Number
	for {
		v := m.cluster.View()
		if s := m.pollMembers(ctx, v); v.Self >= 0 || s.hasMajorityReachedEpoch(epoch) {
			return nil
		}
		if err := run.Pause(ctx, repollDelay); err != nil {
			return err
		}
	}
}

// AbortMembershipChanges cancels all unfinished membership changes. Nodes that were still joining must then leave the
// cluster, and AbortMembershipChanges waits briefly for that.
func (m *Mover) AbortMembershipChanges(ctx context.Context) error {
	if _, _, err := m.pollForMajority(ctx, nil); err != nil {
		return err
	}
	err := m.AgreeOnEpoch(ctx, func(v *cluster.View) (*topology.Epoch, error) {
		open := v.Movable() && (v.Move != nil || v.Holds != nil || v.GoalN != v.Ring.N())
		for i := range v.Standings {
			onItsWay := !v.AtGoal(i) && !v.Departing(i)
			open = open || onItsWay
		}
		if !open {
			return nil, nil
		}
		return wrapTopologyError(v.Abort())
	})
	if err != nil {
		return err
	}
	if v := m.cluster.View(); !v.Settled() {
		// Nodes whose join was cancelled must now leave the cluster. Wait briefly for that, but ignore a timeout:
		// it takes longer if such a node is dead.
		_ = m.cluster.AwaitEpoch(ctx, v.Number+1, run.Now().Add(maxPollInterval))
	}
	return m.propagateEpoch(ctx)
}

// Intent returns a copy of the opaque value that callers can store in the cluster's configuration with SwapIntent.
// It also returns the number of the newest known epoch.
func (m *Mover) Intent() (callerMetadata []byte, epoch uint64, err error) {
	v, err := m.clusterViewIfMember()
	if err != nil {
		return nil, 0, err
	}
	return bytes.Clone(v.Intent), v.Number, nil
}

// SwapIntent stores an opaque, caller-defined value in the cluster's configuration. It is a compare-and-swap: the
// value is proposed only while expectedEpoch is the newest.
func (m *Mover) SwapIntent(ctx context.Context, expectedEpoch uint64, callerMetadata []byte) (swapped bool, err error) {
	if err := run.TranslateContextErr(ctx); err != nil {
		return false, err
	}
	proposed := false
	err = m.AgreeOnEpoch(ctx, func(v *cluster.View) (*topology.Epoch, error) {
		if v.Number != expectedEpoch {
			swapped = proposed && bytes.Equal(v.Intent, callerMetadata)
			return nil, nil
		}
		proposed = true
		return wrapTopologyError(v.WithIntent(callerMetadata))
	})
	return swapped, err
}

// callVersionWaitTimeout is how long a client call that needs a cluster format upgrade waits to learn the members'
// software versions. It is short because the client may retry at one node after another, and the waits add up.
const callVersionWaitTimeout = time.Second

// UpgradeClusterFormat enables the newest cluster format that all members support. It fails unless they support at
// least format 3, which adds Paxos writes. It then waits briefly for the live members to learn of the upgrade.
func (m *Mover) UpgradeClusterFormat(ctx context.Context) error {
	if err := m.proposeUntilAgreed(ctx, versionWaitTimeout, epochEnablingPaxos); err != nil {
		return err
	}
	err := m.proposeUntilAgreed(ctx, callVersionWaitTimeout, epochEnablingOwnerSelection)
	if err != nil && !errors.Is(err, topology.ErrOlderMembers) {
		return err
	}
	return m.propagateEpoch(ctx)
}

// epochEnablingOwnerSelection returns the epoch that upgrades the cluster to format 4, or nil if the cluster is
// already upgraded. Format 4 lets the cluster choose by itself which members store data. Only members with data
// vote in that format, so the upgrade requires a majority of them to be up.
func epochEnablingOwnerSelection(v *cluster.View) (*topology.Epoch, error) {
	if v.Roles {
		return nil, nil
	}
	next, err := wrapTopologyError(v.WithRoles())
	if err == nil && !fleet.HasMajority(next, func(i int) bool { return v.Nodes[i].Up() }) {
		return nil, fmt.Errorf("%w: format 4 can begin only while most members with data are up; start or remove the others first",
			errs.Unavailable)
	}
	return next, err
}

// epochEnablingPaxos returns the epoch that upgrades the cluster to format 3, which adds Paxos writes. The result
// is nil if the cluster is already upgraded.
//
// Only a majority of the voters must be up. A member that misses the upgrade and restarts with older software does
// no harm, because the others reject requests from its outdated epoch.
func epochEnablingPaxos(v *cluster.View) (*topology.Epoch, error) {
	if v.Ballots {
		return nil, nil
	}
	var down []string
	for i := range v.Nodes {
		if v.Standing(i).Votes() && !v.Nodes[i].Up() {
			down = append(down, v.Nodes[i].ID)
		}
	}
	if v.Voters()-len(down) < replica.Majority(v.Voters()) {
		return nil, fmt.Errorf("%w: format 3 can begin only while most members are up; start %s",
			errs.Unavailable, strings.Join(down, ", "))
	}
	return wrapTopologyError(v.WithBallots())
}

// A formatUpgradeAttempt is one client call's attempt to upgrade the cluster format so that it allows Paxos writes.
// Concurrent calls on this node wait for its result.
type formatUpgradeAttempt struct {
	done chan struct{} // closed when the attempt has ended
	// err is nil if the attempt succeeded or its caller gave up.
	err error
}

// EnsurePaxosEnabled upgrades the cluster to the format that allows Paxos writes (format 3), if necessary. It runs
// before a client's operation, so every error that it returns tells the client that the operation was not applied.
func (m *Mover) EnsurePaxosEnabled(ctx context.Context) error {
	deadline, err := m.life.CallDeadline(ctx)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	err = m.life.RunUntilStop(ctx, m.awaitPaxosEnabled)
	if err == nil || errs.IsDefinitelyNotApplied(err) {
		return err
	}
	return fmt.Errorf("%w: the call needs format 3, on which the members have not agreed so far; "+
		"see that most are up and have free space on their volumes, and call again", errs.NotReady)
}

func (m *Mover) awaitPaxosEnabled(ctx context.Context) (err error) {
	for err == nil {
		if v := m.cluster.View(); v != nil && v.Ballots {
			return nil
		}
		b, own := m.findOrCreateUpgradeAttempt()
		if own {
			err = m.runUpgradeAttempt(ctx, b)
			continue
		}
		_, err = run.Wait(ctx, run.Forever, b.done)
		if err == nil {
			err = b.err
		}
	}
	return err
}

// findOrCreateUpgradeAttempt returns the cluster format upgrade that is in progress. If there is none, it creates
// one, which the caller must then run.
func (m *Mover) findOrCreateUpgradeAttempt() (attempt *formatUpgradeAttempt, created bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	created = m.mu.upgrade == nil
	if created {
		m.mu.upgrade = &formatUpgradeAttempt{done: make(chan struct{})}
	}
	return m.mu.upgrade, created
}

func (m *Mover) runUpgradeAttempt(ctx context.Context, attempt *formatUpgradeAttempt) error {
	err := m.proposeUntilAgreed(ctx, callVersionWaitTimeout, epochEnablingPaxos)
	if ctx.Err() == nil || errors.Is(err, topology.ErrOlderMembers) {
		attempt.err = err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.upgrade = nil
	close(attempt.done)
	return err
}
