package move

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/cluster/fleet"
	"example.com/kvstore/replica"
	"example.com/kvstore/topology"
)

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
