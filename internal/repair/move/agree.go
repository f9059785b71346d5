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
	// looks is how often members are asked before they count as away.
	looks = 3
	// agreeWithin is how long a caller's proposal is repeated, if the disk is quick.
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
		case err != nil && (ctx.Err() != nil || run.Since(began) > m.store.Keys.SyncTime.Stretch(agreeWithin)):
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

// Intent gives the number of the newest epoch that is known, and a copy of its intent.
func (m *Mover) Intent() (intent []byte, epoch uint64, err error) {
	v, err := m.view()
	if err != nil {
		return nil, 0, err
	}
	return bytes.Clone(v.Intent), v.Number, nil
}

// SwapIntent proposes an intent for the epoch after the given one, and for no later one.
func (m *Mover) SwapIntent(ctx context.Context, epoch uint64, intent []byte) (swapped bool, err error) {
	if err := run.Ended(ctx); err != nil {
		return false, err
	}
	proposed := false
	err = m.Agree(ctx, func(v *cluster.View) (*topology.Epoch, error) {
		if v.Number != epoch {
			swapped = proposed && bytes.Equal(v.Intent, intent)
			return nil, nil
		}
		proposed = true
		return refusal(v.WithIntent(intent))
	})
	return swapped, err
}

// callPatience is upgradeWithin for a call, which a client may repeat at one node after the other.
const callPatience = time.Second

// Upgrade begins the newest format that all members read, at least 3, and gives the members that are up a moment to learn of it.
func (m *Mover) Upgrade(ctx context.Context) error {
	if err := m.agree(ctx, upgradeWithin, withBallots); err != nil {
		return err
	}
	if err := m.agree(ctx, callPatience, withRoles); err != nil && !errors.Is(err, topology.ErrOlderMembers) {
		return err
	}
	return m.spread(ctx)
}

// withRoles is the step to format 4. Proxies lose their votes by it, so the owners must have a majority without them.
func withRoles(v *cluster.View) (*topology.Epoch, error) {
	if v.Roles {
		return nil, nil
	}
	next, err := refusal(v.WithRoles())
	if err == nil && !fleet.HasMajority(next, func(i int) bool { return v.Nodes[i].Up() }) {
		return nil, fmt.Errorf("%w: format 4 can begin only while most members with data are up; start or remove the others first", errs.Unavailable)
	}
	return next, err
}

// withBallots is the step to format 3. A member that is down is not needed for it: whichever version
// it comes back with, the others serve no request of it before it has learned the epoch.
func withBallots(v *cluster.View) (*topology.Epoch, error) {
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
		return nil, fmt.Errorf("%w: format 3 can begin only while most members are up; start %s", errs.Unavailable, strings.Join(down, ", "))
	}
	return refusal(v.WithBallots())
}

// A beginning is one call's attempt to begin format 3, for which the others at this node wait.
type beginning struct {
	done chan struct{} // closed when err is set
	err  error         // nil also if its caller gave up
}

// NeedBallots begins format 3 for a call that needs it. Its errors say that the call was not applied.
func (m *Mover) NeedBallots(ctx context.Context) error {
	deadline, err := m.life.Deadline(ctx)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	err = m.life.Background(ctx, m.awaitBallots)
	if err == nil || errs.NotApplied(err) {
		return err
	}
	return fmt.Errorf("%w: the call needs format 3, on which the members have not agreed so far; see that most are up and have room on their volumes, and call again", errs.NotReady)
}

func (m *Mover) awaitBallots(ctx context.Context) (err error) {
	for err == nil {
		if v := m.cluster.View(); v != nil && v.Ballots {
			return nil
		}
		b, own := m.joinBeginning()
		if own {
			err = m.begin(ctx, b)
			continue
		}
		_, err = run.Wait(ctx, run.Forever, b.done)
		if err == nil {
			err = b.err
		}
	}
	return err
}

// joinBeginning gives the one that is under way, or else a new one for the caller to carry out.
func (m *Mover) joinBeginning() (b *beginning, own bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	own = m.mu.beginning == nil
	if own {
		m.mu.beginning = &beginning{done: make(chan struct{})}
	}
	return m.mu.beginning, own
}

func (m *Mover) begin(ctx context.Context, b *beginning) error {
	err := m.agree(ctx, callPatience, withBallots)
	if ctx.Err() == nil || errors.Is(err, topology.ErrOlderMembers) {
		b.err = err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.beginning = nil
	close(b.done)
	return err
}
