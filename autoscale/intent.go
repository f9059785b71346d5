package autoscale

import (
	"bytes"
	"encoding/json"
	"slices"

	"example.com/kvstore/internal/wording"
)

// A orderStep is how far an order has come. The package comment draws them.
type orderStep string

const (
	stepIdle   orderStep = "rest"   // nothing is to be done
	stepStart  orderStep = "start"  // Provisioner.Start is to be called
	stepJoin   orderStep = "join"   // the new node is awaited, and gets its data
	stepCancel orderStep = "cancel" // the new node is given up: it is to be removed, then stopped
	stepLeave  orderStep = "leave"  // the node hands its data over
	stepStop   orderStep = "stop"   // Provisioner.Stop is to be called
)

// An intent is what the members have agreed. It is stored as magic and JSON, so the names of its
// fields are fixed. It has no times: each member counts from when it saw it, so clocks may differ.
type intent struct {
	Order
	Step orderStep
	// Actor is the member that makes the step's call just now, if any. Tries counts those calls.
	Actor string
	Tries int
}

const intentPrefix = "autoscale 1 "

var errForeignIntent = wording.Errorf("the cluster's intent is of another program or of a later version; {DB.SwapIntent|that program} can clear it")

// withStep is the same order at the beginning of another step.
func (in intent) withStep(s orderStep) intent { return intent{Order: in.Order, Step: s} }

func (in intent) encode() []byte {
	b, _ := json.Marshal(in) // strings and a number
	return append([]byte(intentPrefix), b...)
}

func decodeIntent(b []byte) (in intent, err error) {
	if len(b) == 0 {
		return intent{Step: stepIdle}, nil
	}
	b, ok := bytes.CutPrefix(b, []byte(intentPrefix))
	if !ok || json.Unmarshal(b, &in) != nil || in.Tries < 0 || !slices.Contains([]orderStep{stepIdle, stepStart, stepJoin, stepCancel, stepLeave, stepStop}, in.Step) {
		return intent{}, errForeignIntent
	}
	return in, nil
}
