//go:build system || invariants

package simulation

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
)

// TestOrderAgainstPorcupine: the search and Porcupine agree on small histories, legal or not.
func TestOrderAgainstPorcupine(t *testing.T) {
	model := (&porcupine.NondeterministicModel{
		Init: func() []any { return []any{cell{}} },
		Step: func(state, input, _ any) (next []any) {
			o := input.(*op)
			if !o.acknowledged() {
				next = append(next, state)
			}
			for _, c := range (margin{}).apply(o, state.(cell), nil) {
				next = append(next, c)
			}
			return next
		},
	}).ToModel()
	d, verdicts := dice{rand.New(rand.NewPCG(1, 0))}, map[bool]int{}
	for range 3000 {
		ops := drawHistory(d)
		var operations []porcupine.Operation
		for _, o := range ops {
			end := o.end
			if !o.acknowledged() {
				end = never
			}
			operations = append(operations, porcupine.Operation{Input: o, Call: int64(o.start), Return: int64(end)})
		}
		out, _ := firstOutOfOrder(ops, margin{})
		require.Equal(t, porcupine.CheckOperations(model, operations), out == nil, "%v", ops)
		verdicts[out == nil]++
	}
	require.Greater(t, verdicts[true], 300)
	require.Greater(t, verdicts[false], 300)
}

// drawHistory gives calls that claim to have met one of the last two values.
func drawHistory(d dice) (ops []*op) {
	values := []string{"", ""}
	for i := range 9 {
		o := &op{level: kvstore.Strong, start: time.Duration(10*i) + d.upTo(10)}
		o.end = o.start + d.upTo(40)
		met := &sight{value: oneOf(d, values[len(values)-2:]...)}
		if d.oneIn(3) {
			o.saw = met
		} else {
			w := write{over: oneOf(d, nil, met), value: oneOf(d, "", fmt.Sprint("v", i), fmt.Sprint("v", i))}
			o.writes, o.outcome = []write{w}, oneOf(d, kvstore.Applied, kvstore.Applied, kvstore.Unknown)
			values = append(values, w.value)
		}
		ops = append(ops, o)
	}
	return ops
}
