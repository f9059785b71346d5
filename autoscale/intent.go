package autoscale

import (
	"bytes"
	"encoding/json"
	"slices"

	"example.com/kvstore/internal/wording"
)

// An orderStep is the state of a scaling order. The package comment shows the transitions.
type orderStep string

const (
	stepIdle   orderStep = "rest"   // no order is in progress
	stepStart  orderStep = "start"  // Provisioner.Start must be called
	stepJoin   orderStep = "join"   // waiting for the new node to join and receive its data
	stepCancel orderStep = "cancel" // the new node was abandoned, and must be removed and then stopped
	stepLeave  orderStep = "leave"  // the departing node is handing over its data
	stepStop   orderStep = "stop"   // Provisioner.Stop must be called
)

// An intent is the scaling order and step that the members have agreed on. It is stored as intentPrefix followed by
// JSON, so its field names must not change. It contains no timestamps: each member measures time from when it first
// saw the intent, so clock skew does not matter.
type intent struct {
	Order
	Step orderStep
	// Actor is the member that is currently executing the step, if any. Tries counts the attempts.
	Actor string
	Tries int
}

const intentPrefix = "autoscale 1 "

var errForeignIntent = wording.Errorf("the cluster's intent is of another program or of a later version; " +
	"{DB.SwapIntent|that program} can clear it")

// withStep returns an intent for the same order at the start of step s.
func (in intent) withStep(s orderStep) intent { return intent{Order: in.Order, Step: s} }

func (in intent) encode() []byte {
	b, _ := json.Marshal(in) // cannot fail for strings and a number
	return append([]byte(intentPrefix), b...)
}

func decodeIntent(b []byte) (in intent, err error) {
	if len(b) == 0 {
		return intent{Step: stepIdle}, nil
	}
	b, ok := bytes.CutPrefix(b, []byte(intentPrefix))
	if !ok {
		return intent{}, errForeignIntent
	}
	err = json.Unmarshal(b, &in)
	knownStep := slices.Contains([]orderStep{stepIdle, stepStart, stepJoin, stepCancel, stepLeave, stepStop}, in.Step)
	if err != nil || in.Tries < 0 || !knownStep {
		return intent{}, errForeignIntent
	}
	return in, nil
}
