package main

import (
	"cmp"

	"example.com/kvstore/bench/internal/meter"
)

// A tally has the latencies of the calls that succeeded, and counts the others.
type tally struct {
	meter.Histogram
	Errors  uint64
	AnError string // one of them, to show
}

func (t *tally) addError(err error) {
	t.Errors++
	if t.AnError == "" {
		t.AnError = err.Error()
	}
}

func (t *tally) merge(o *tally) {
	t.Merge(&o.Histogram)
	t.Errors += o.Errors
	t.AnError = cmp.Or(t.AnError, o.AnError)
}
