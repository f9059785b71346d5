package main

import (
	"context"
	"fmt"
)

// An exchange is one call of a sequence, with its answer and the state in which it left its key.
type exchange struct {
	Call   string
	Answer string
	State  string
}

func (e exchange) outcome() string { return e.Answer + ", then " + e.State }

func compareAnswers(ctx context.Context, before, after simulator, seed uint64) (differences []difference, err error) {
	var was, now [][]exchange
	if err := before(ctx, "TestObserveAnswers", seed, 0, &was); err != nil {
		return nil, err
	}
	if err := after(ctx, "TestObserveAnswers", seed, 0, &now); err != nil {
		return failedSimulation(err), nil
	}
	for i := range was {
		if d, ok := firstDifference(was[i], now[i]); ok {
			differences = append(differences, d)
		}
	}
	return differences, nil
}

// firstDifference stops at the first call that differs, because later differences may follow from it.
func firstDifference(was, now []exchange) (d difference, ok bool) {
	state := "absent"
	for i, old := range was {
		if old != now[i] {
			d.title = fmt.Sprintf("%s on %s: was %s; now %s", old.Call, state, old.outcome(), now[i].outcome())
			return d, true
		}
		d.details = append(d.details, fmt.Sprintf("tick %d: %s: %s", i, old.Call, old.outcome()))
		state = old.State
	}
	return difference{}, false
}
