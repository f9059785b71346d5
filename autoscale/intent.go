package autoscale

import (
	"bytes"
	"encoding/json"
	"slices"

	"example.com/kvstore/internal/wording"
)

// A step is how far an order has come. The package comment draws them.
type step string

const (
	rest   step = "rest"   // nothing is to be done
	start  step = "start"  // Provisioner.Start is to be called
	join   step = "join"   // the new node is awaited, and gets its data
	cancel step = "cancel" // the new node is given up: it is to be removed, then stopped
	leave  step = "leave"  // the node hands its data over
	stop   step = "stop"   // Provisioner.Stop is to be called
)

// An intent is what the members have agreed. It is stored as magic and JSON, so the names of its
// fields are fixed. It has no times: each member counts from when it saw it, so clocks may differ.
type intent struct {
	Order
	Step step
	// Actor is the member that makes the step's call just now, if any. Tries counts those calls.
	Actor string
	Tries int
}

const magic = "autoscale 1 "

var errForeign = wording.Errorf("the cluster's intent is of another program or of a later version; {DB.SwapIntent|that program} can clear it")

// at is the same order at the beginning of another step.
func (in intent) at(s step) intent { return intent{Order: in.Order, Step: s} }

func (in intent) encode() []byte {
	b, _ := json.Marshal(in) // strings and a number
	return append([]byte(magic), b...)
}

func decodeIntent(b []byte) (in intent, err error) {
	if len(b) == 0 {
		return intent{Step: rest}, nil
	}
	b, ok := bytes.CutPrefix(b, []byte(magic))
	if !ok || json.Unmarshal(b, &in) != nil || in.Tries < 0 || !slices.Contains([]step{rest, start, join, cancel, leave, stop}, in.Step) {
		return intent{}, errForeign
	}
	return in, nil
}
