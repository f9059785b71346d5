package autoscale

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"example.com/kvstore"
)

// continueScalingOperation takes the next step in adding or removing a node, if that step is due.
func (s *scaler) continueScalingOperation(ctx context.Context) error {
	status, err := s.db.Status(ctx)
	if err != nil || status.Epoch != s.epoch {
		return err
	}
	m := findMember(status, s.intent.NodeID)
	switch step := s.intent.Step; {
	case step == stepJoin:
		return s.awaitJoin(ctx, status, m)
	case step == stepLeave:
		return s.awaitLeave(ctx, status, m)
	case !s.canCallProvisioner(status):
		return nil
	case m == nil:
		return s.callProvisioner(ctx)
	case step == stepStart:
		return s.advanceToStep(ctx, stepJoin)
	case step == stepStop:
		return s.abandonStep(ctx, stepIdle, "another node has joined under its name")
	}
	// The addition of this node was cancelled, but it has joined anyway. Remove it from the cluster again.
	ctx, done := context.WithTimeout(ctx, s.Timeout)
	defer done()
	return s.db.Remove(ctx, m.ID)
}

// findMember returns the member with the given ID, or nil.
func findMember(s kvstore.Status, id string) *kvstore.MemberStatus {
	if i := slices.IndexFunc(s.Members, func(m kvstore.MemberStatus) bool { return m.ID == id }); i >= 0 {
		return &s.Members[i]
	}
	return nil
}

func (s *scaler) awaitJoin(ctx context.Context, status kvstore.Status, m *kvstore.MemberStatus) error {
	switch {
	case m != nil && m.Leaving:
		return s.abandonStep(ctx, stepCancel, "its join was aborted")
	case m != nil && !m.Joining && m.Weight == 0:
		// The new node has weight 0, so it stores no data and adds no capacity. Accepting such nodes would leave
		// the load high, and the cluster would grow endlessly.
		return s.abandonStep(ctx, stepCancel, "it has joined as a proxy")
	case m != nil && m.DataCenter != s.intent.DataCenter:
		return s.abandonStep(ctx, stepCancel, "it has joined another data centre")
	case m != nil && !m.Joining:
		return s.advanceToStep(ctx, stepIdle)
	case m != nil && status.Change != nil && status.Change.Waiting == "":
		s.lastProgress = time.Now()
	case time.Since(s.lastProgress) > s.Timeout:
		return s.abandonStep(ctx, stepCancel, "it has not joined, or is not receiving its data")
	}
	return nil
}

func (s *scaler) awaitLeave(ctx context.Context, status kvstore.Status, m *kvstore.MemberStatus) error {
	switch {
	case m == nil:
		return s.advanceToStep(ctx, stepStop)
	case m.Leaving:
		s.lastProgress = time.Now()
	case time.Since(s.lastProgress) > s.Timeout:
		return s.abandonStep(ctx, stepIdle, "it is not leaving: it is down, or does not call Run")
	case m.Self && s.intent.Tries == 0:
		return s.leaveCluster(ctx, status)
	}
	return nil
}

// leaveCluster removes this node from the cluster. Each node performs its own removal, because another member might
// mistake the node for dead and remove it without copying its data. Writes held only by that node would be lost.
func (s *scaler) leaveCluster(ctx context.Context, status kvstore.Status) error {
	stay := 0
	for _, m := range status.Members {
		if !m.Self && m.Weight > 0 && m.DataCenter == s.intent.DataCenter {
			stay++
		}
	}
	if stay < max(s.Min, status.N) {
		return s.abandonStep(ctx, stepIdle, fmt.Sprintf("only %d nodes would stay", stay))
	}
	if err := checkClusterStable(status, stepLeave); err != nil {
		return err
	}
	claimed, ok, err := s.claimScalingStep(ctx)
	if !ok {
		return err
	}
	if err = s.db.Leave(ctx); errors.Is(err, kvstore.ErrAborted) {
		return s.releaseScalingStep(ctx, claimed, claimed.withStep(stepIdle))
	}
	return err
}

func (s *scaler) advanceToStep(ctx context.Context, next scalingStep) error {
	_, err := s.compareAndSwapState(ctx, s.intent.withStep(next))
	return err
}

func (s *scaler) abandonStep(ctx context.Context, next scalingStep, why string) error {
	swapped, err := s.compareAndSwapState(ctx, s.intent.withStep(next))
	if swapped {
		s.Logger.Error("autoscale: given up", "step", s.intent.Step, "order", s.intent.ID, "node", s.intent.NodeID, "why", why)
	}
	return err
}
