package autoscale

import (
	"bytes"
	"encoding/json"
	"slices"

	"example.com/kvstore/internal/wording"
)

// An scalingStep is the state of a scaling order. The package comment shows the transitions.
type scalingStep string

const (
	stepIdle   scalingStep = "rest"   // no order is in progress
	stepStart  scalingStep = "start"  // Provisioner.Start must be called
	stepJoin   scalingStep = "join"   // waiting for the new node to join and receive its data
	stepCancel scalingStep = "cancel" // the new node was abandoned, and must be removed and then stopped
	stepLeave  scalingStep = "leave"  // the departing node is handing over its data
	stepStop   scalingStep = "stop"   // Provisioner.Stop must be called
)

// An agreedScalingState is the scaling order and step that the members have agreed on. It is stored as intentPrefix followed by
// JSON, so its field names must not change. It contains no timestamps: each member measures time from when it first
// saw the intent, so clock skew does not matter.
type agreedScalingState struct {
	Order
	Step scalingStep
	// Actor is the member that is currently executing the step, if any. Tries counts the attempts.
	Actor string
	Tries int
}

const intentPrefix = "autoscale 1 "

var errForeignIntent = wording.Errorf("the cluster's intent is of another program or of a later version; " +
	"{DB.SwapIntent|that program} can clear it")

// withStep returns an intent for the same order at the start of step s.
func (in agreedScalingState) withStep(s scalingStep) agreedScalingState {
	return agreedScalingState{Order: in.Order, Step: s}
}

func (in agreedScalingState) encode() []byte {
	b, _ := json.Marshal(in) // cannot fail for strings and a number
	return append([]byte(intentPrefix), b...)
}

func decodeScalingState(b []byte) (in agreedScalingState, err error) {
	if len(b) == 0 {
		return agreedScalingState{Step: stepIdle}, nil
	}
	b, ok := bytes.CutPrefix(b, []byte(intentPrefix))
	if !ok {
		return agreedScalingState{}, errForeignIntent
	}
	err = json.Unmarshal(b, &in)
	knownStep := slices.Contains([]scalingStep{stepIdle, stepStart, stepJoin, stepCancel, stepLeave, stepStop}, in.Step)
	if err != nil || in.Tries < 0 || !knownStep {
		return agreedScalingState{}, errForeignIntent
	}
	return in, nil
}
