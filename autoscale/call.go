package autoscale

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/run"
)

// maxTries limits how many times Provisioner.Start or Provisioner.Stop is attempted for one step of a scaling
// order.
const maxTries = 5

// canCallProvisioner reports whether this member may call the provisioner now. A failed call is retried only after
// a backoff. Another member's call can be taken over only if the call has timed out or its caller is gone.
func (s *scaler) canCallProvisioner(status kvstore.Status) bool {
	in := s.intent
	age := time.Since(s.intentSeen)
	if in.Actor == "" {
		return in.Tries == 0 || in.Tries >= maxTries || age >= s.Interval<<(in.Tries-1)
	}
	actor := findMember(status, in.Actor)
	return actor == nil || actor.Self || actor.State == "dead" || age-2*s.Interval > s.Timeout
}

// callProvisioner asks the provisioner to start a node that has yet to join, or to stop a node that is outside the
// cluster. It must not be used on a current member. Before the call, it records in the cluster that this member is
// making it.
func (s *scaler) callProvisioner(ctx context.Context) error {
	do := s.provisioner.Stop
	onSuccess := stepIdle
	onFailure := stepIdle
	why := "Stop keeps failing; the node is not a member, so stop it yourself"
	if s.intent.Step == stepStart {
		do = s.provisioner.Start
		onSuccess = stepJoin
		onFailure = stepCancel
		why = "Start keeps failing"
	}
	if s.intent.Tries >= maxTries {
		return s.abandonStep(ctx, onFailure, why)
	}
	claimed, ok, err := s.claimScalingStep(ctx)
	if !ok {
		return err
	}
	unclaimed := claimed
	unclaimed.Actor = ""
	if err := s.callWithTimeout(ctx, do, claimed.Order); ctx.Err() != nil {
		return ctx.Err()
	} else if err != nil {
		s.Logger.Warn("autoscale: the provisioner failed",
			"step", claimed.Step, "order", claimed.ID, "node", claimed.NodeID, "try", claimed.Tries, "error", err)
		return s.releaseScalingStep(ctx, claimed, unclaimed)
	}
	// Cancelling a scale-up stops the new node, but that node may have just asked to join. If it has become a
	// member, repeat the cancel step to remove it.
	if claimed.Step == stepCancel && run.Pause(ctx, s.Interval) == nil && s.db.Ring().Index(claimed.NodeID) >= 0 {
		return s.releaseScalingStep(ctx, claimed, unclaimed)
	}
	return s.releaseScalingStep(ctx, claimed, claimed.withStep(onSuccess))
}

// callWithTimeout calls fn and waits for at most Policy.Timeout, even if fn ignores its context.
func (s *scaler) callWithTimeout(ctx context.Context, fn func(context.Context, Order) error, o Order) error {
	ctx, done := context.WithTimeout(ctx, s.Timeout)
	defer done()
	result := make(chan error, 1) // never closed
	s.calls.Go(func() {
		// No caller can recover on this goroutine, and each member that took over the step would crash in turn.
		defer func() {
			if p := recover(); p != nil {
				result <- fmt.Errorf("panic: %v", p)
			}
		}()
		result <- fn(ctx, o)
	})
	failure, err := run.Wait(ctx, run.Forever, result)
	return cmp.Or(failure, err)
}

// claimScalingStep records in the cluster's shared scaling state that this member executes the current step. The update
// needs a majority, so a partitioned member cannot start a provisioner call.
func (s *scaler) claimScalingStep(ctx context.Context) (claimed agreedScalingState, ok bool, err error) {
	claimed = s.intent
	claimed.Actor = s.self
	claimed.Tries = claimed.Tries + 1
	ok, err = s.compareAndSwapState(ctx, claimed)
	return claimed, ok, err
}

// releaseScalingStep records that this member is no longer executing the current scaling step. The parameter claimed is
// the state that claimScalingStep returned, and next is the state that replaces it. Nothing changes if another member has
// taken over the step.
func (s *scaler) releaseScalingStep(ctx context.Context, claimed, next agreedScalingState) error {
	for {
		if err := s.reloadScalingState(ctx); err != nil || s.intent != claimed {
			return err
		}
		if _, err := s.compareAndSwapState(ctx, next); err != nil {
			return err
		}
	}
}
