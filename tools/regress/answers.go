package main

import (
	"context"
	"fmt"
	"slices"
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

// firstDifference returns the first call that differs, with the later ones linked to it. If the key's state already
// differed before a call, the title gives both states.
func firstDifference(was, now []exchange) (d difference, ok bool) {
	var head difference
	last := &head
	var history []string
	oldState, newState := "absent", "absent"
	for i, old := range was {
		outcome := old.outcome()
		if old != now[i] {
			outcome = fmt.Sprintf("was %s; now %s", outcome, now[i].outcome())
		}
		changesState := old.State != oldState || now[i].State != newState
		if old.Answer != now[i].Answer || old.State != now[i].State && changesState {
			state := oldState
			if newState != oldState {
				state += " (now " + newState + ")"
			}
			last.next = &difference{title: fmt.Sprintf("%s on %s: %s", old.Call, state, outcome), details: slices.Clone(history)}
			last = last.next
		}
		history = append(history, fmt.Sprintf("tick %d: %s: %s", i, old.Call, outcome))
		oldState = old.State
		newState = now[i].State
	}
	if head.next == nil {
		return difference{}, false
	}
	return *head.next, true
}
