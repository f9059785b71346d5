package main

import (
	"cmp"

	"example.com/kvstore/bench/internal/meter"
)

// A tally records the latencies of successful calls and counts failed calls.
type tally struct {
	meter.Histogram
	// InCall is recorded only at a fixed rate. Its latencies count from when a call began instead of when it was due,
	// so they exclude the delay of the caller's timer and any backlog.
	InCall  meter.Histogram `json:",omitzero"`
	Errors  uint64
	AnError string // a sample error message for the report
}

func (t *tally) addError(err error) {
	t.Errors++
	if t.AnError == "" {
		t.AnError = err.Error()
	}
}

func (t *tally) merge(o *tally) {
	t.Merge(&o.Histogram)
	t.InCall.Merge(&o.InCall)
	t.Errors += o.Errors
	t.AnError = cmp.Or(t.AnError, o.AnError)
}
