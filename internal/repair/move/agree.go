package move

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/wording"
	"example.com/kvstore/topology"
)

const (
	// looks is how often members are asked before they count as away.
	looks = 3
	// agreeWithin is how long a caller's proposal is repeated.
	agreeWithin = 30 * time.Second
	// upgradeWithin is how long it may take to hear of the members' versions.
	upgradeWithin = 3 * time.Second
)

// view gives the view of a node that may ask for changes.
func (m *Mover) view() (*cluster.View, error) {
	if v := m.cluster.View(); v != nil && v.Self >= 0 && m.cluster.Trusted() {
		return v, nil
	}
	return nil, m.cluster.NotReady()
}

// look surveys the members, a few times if most voters or any of the named ones are not there. It
// fails if no epoch could be agreed.
func (m *Mover) look(ctx context.Context, ids []string) (s *survey, away []string, err error) {
	away = ids
	for n := 1; ; n++ {
		v, err := m.view()
		err = cmp.Or(run.Ended(ctx), err)
		if err != nil {
			return nil, nil, err
		}
		s = m.survey(ctx, v)
		away = s.absent(away)
		switch {
		case s.hasMajority(1) && (n == looks || len(away) == 0):
			return s, away, run.Ended(ctx)
		case n == looks:
			return nil, nil, fmt.Errorf("%w: most of the %d members do not answer, so no change can be agreed; %w", errs.Unavailable, v.Voters(), cmp.Or(s.adviseRecovery(), errStartOrRecover))
		}
		_ = run.Pause(ctx, askAgain)
	}
}

// Agree proposes what step makes of the newest epoch, again and again, until step gives nil: that
// is when it finds its wish fulfilled. An error of step ends it. For despite see topology.Agent.Propose.
func (m *Mover) Agree(ctx context.Context, step func(*cluster.View) (*topology.Epoch, error), despite ...string) error {
	return m.agree(ctx, upgradeWithin, step, despite...)
}

// agree is Agree that waits so long to hear of the members' versions.
func (m *Mover) agree(ctx context.Context, patience time.Duration, step func(*cluster.View) (*topology.Epoch, error), despite ...string) error {
	for began := run.Now(); ; {
		v, err := m.view()
		if err != nil {
			return err
		}
		next, err := step(v)
		if next == nil || err != nil {
			return err
		}
		err = m.cluster.Propose(ctx, v, next, despite...)
		switch {
		case errors.Is(err, topology.ErrOlderMembers):
			if run.Since(began) > patience {
				return m.olderMembers(ctx, v, err)
			}
			interrupted := run.Pause(ctx, pollSoon) != nil
			if interrupted {
				return m.olderMembers(ctx, v, err)
			}
		case err != nil && (ctx.Err() != nil || run.Since(began) > agreeWithin):
			return wording.Errorf("%w: the members have not agreed on the change so far, but still may; {Status|'kvctl status'} tells", err)
		}
	}
}

// olderMembers adds advice to that refusal. The version of a member that was never heard of is not
// known, so of two such members each would have to be removed before the other.
func (m *Mover) olderMembers(ctx context.Context, v *cluster.View, refused error) error {
	s := m.survey(ctx, v)
	if advice := cmp.Or(s.adviseRecovery(), s.adviseRemoval()); advice != nil && ctx.Err() == nil {
		return fmt.Errorf("%w: %w; %w", errs.NotReady, refused, advice)
	}
	return fmt.Errorf("%w: %w", errs.NotReady, refused)
}

// errStartOrRecover is the advice where no survey tells who is missing.
var errStartOrRecover = wording.Errorf("start the members that are down; if they are gone for good, restore the archive if there is one, or else stop what is left of them and name them to {DB.ForceRecoverWithDataLoss|'kvctl recover'}")

// majorityLost refuses to do without some members. advice may be nil.
func majorityLost(advice error) error {
	return fmt.Errorf("%w: %w, and acknowledged writes with them; %w", errs.Unavailable, topology.ErrMajorityLost, cmp.Or(advice, errStartOrRecover))
}

// refusal gives a reason of package topology its kind.
func refusal(next *topology.Epoch, err error) (*topology.Epoch, error) {
	switch {
	case errors.Is(err, topology.ErrMajorityLost):
		err = majorityLost(nil)
	case err != nil:
		err = errs.Invalidf("%w", err)
	}
	return next, err
}

// spread waits briefly until the members know this node's epoch. A node that was dismissed waits
// for a majority however long it takes: without it the others might never learn of that epoch.
func (m *Mover) spread(ctx context.Context) error {
	epoch := m.cluster.View().Number
	for {
		v := m.cluster.View()
		if s := m.survey(ctx, v); v.Self >= 0 || s.hasMajority(epoch) {
			return nil
		}
		if err := run.Pause(ctx, askAgain); err != nil {
			return err
		}
	}
}

// Abort gives up all changes that have not ended, and gives their joiners a moment to be dismissed.
func (m *Mover) Abort(ctx context.Context) error {
	if _, _, err := m.look(ctx, nil); err != nil {
		return err
	}
	err := m.Agree(ctx, func(v *cluster.View) (*topology.Epoch, error) {
		open := v.Movable() && (v.Move != nil || v.Holds != nil || v.GoalN != v.Ring.N())
		for i := range v.Standings {
			onItsWay := !v.AtGoal(i) && !v.Departing(i)
			open = open || onItsWay
		}
		if !open {
			return nil, nil
		}
		return refusal(v.Abort())
	})
	if err != nil {
		return err
	}
	if v := m.cluster.View(); !v.Settled() {
		_ = m.cluster.AwaitEpoch(ctx, v.Number+1, run.Now().Add(pollLate)) // dead ones take longer
	}
	return m.spread(ctx)
}
