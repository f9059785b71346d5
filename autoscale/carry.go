package autoscale

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/run"
)

// carryOn takes the next step of an open intent, if it is due.
func (s *scaler) carryOn(ctx context.Context) error {
	status, err := s.db.Status(ctx)
	if err != nil || status.Epoch != s.epoch {
		return err
	}
	m := member(status, s.intent.NodeID)
	switch step := s.intent.Step; {
	case step == join:
		return s.awaitJoin(ctx, status, m)
	case step == leave:
		return s.awaitLeave(ctx, status, m)
	case !s.mayCall(status):
		return nil
	case m == nil:
		return s.call(ctx)
	case step == start:
		return s.advance(ctx, join)
	case step == stop:
		return s.giveUp(ctx, rest, "another node has joined under its name")
	}
	// The node was cancelled. If it is up it hands over what it has.
	ctx, done := context.WithTimeout(ctx, s.Timeout)
	defer done()
	return s.db.Remove(ctx, m.ID)
}

// member gives nil if there is none of that name.
func member(s kvstore.Status, id string) *kvstore.MemberStatus {
	if i := slices.IndexFunc(s.Members, func(m kvstore.MemberStatus) bool { return m.ID == id }); i >= 0 {
		return &s.Members[i]
	}
	return nil
}

func (s *scaler) awaitJoin(ctx context.Context, status kvstore.Status, m *kvstore.MemberStatus) error {
	switch {
	case m != nil && m.Leaving:
		return s.giveUp(ctx, cancel, "its join was aborted")
	case m != nil && !m.Joining && m.Weight == 0: // else nodes would be added without end
		return s.giveUp(ctx, cancel, "it has joined as a proxy")
	case m != nil && m.DataCenter != s.intent.DataCenter:
		return s.giveUp(ctx, cancel, "it has joined another data centre")
	case m != nil && !m.Joining:
		return s.advance(ctx, rest)
	case m != nil && status.Change != nil && status.Change.Waiting == "":
		s.headway = run.Now()
	case run.Since(s.headway) > s.Timeout:
		return s.giveUp(ctx, cancel, "it has not come, or does not get its data")
	}
	return nil
}

func (s *scaler) awaitLeave(ctx context.Context, status kvstore.Status, m *kvstore.MemberStatus) error {
	switch {
	case m == nil:
		return s.advance(ctx, stop)
	case m.Leaving:
		s.headway = run.Now()
	case run.Since(s.headway) > s.Timeout:
		return s.giveUp(ctx, rest, "it does not leave: it is down, or does not call Run")
	case m.Self && s.intent.Tries == 0:
		return s.leave(ctx, status)
	}
	return nil
}

// leave is done by the node that goes. Another member might find it down for a moment, and do
// without what only it has.
func (s *scaler) leave(ctx context.Context, status kvstore.Status) error {
	stay := 0
	for _, m := range status.Members {
		if !m.Self && m.Weight > 0 && m.DataCenter == s.intent.DataCenter {
			stay++
		}
	}
	if stay < max(s.Min, status.N) {
		return s.giveUp(ctx, rest, fmt.Sprintf("only %d nodes would stay", stay))
	}
	if err := checkCalm(status, leave); err != nil {
		return err
	}
	claimed, ok, err := s.claim(ctx)
	if !ok {
		return err
	}
	if err = s.db.Leave(ctx); errors.Is(err, kvstore.ErrAborted) {
		return s.release(ctx, claimed, claimed.at(rest))
	}
	return err
}

func (s *scaler) advance(ctx context.Context, next step) error {
	_, err := s.swap(ctx, s.intent.at(next))
	return err
}

func (s *scaler) giveUp(ctx context.Context, next step, why string) error {
	swapped, err := s.swap(ctx, s.intent.at(next))
	if swapped {
		s.Logger.Error("autoscale: given up", "step", s.intent.Step, "order", s.intent.ID, "node", s.intent.NodeID, "why", why)
	}
	return err
}
