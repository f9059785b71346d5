package resp

import (
	"math"

	"example.com/kvstore/crdt"
)

// counterCommand returns the handler for INCR and INCRBY, or for DECR and DECRBY if sign is -1. The handler adds
// the sum of all deltas in one write, and replies as if the requests had run one by one.
func counterCommand(sign int64) func([]*request) error {
	return func(rs []*request) error {
		deltas := make([]int64, len(rs))
		sum := int64(0)
		for i, r := range rs {
			d, err := r.parseDelta(sign)
			if err != nil {
				return err
			}
			// Require all deltas to have the same sign. Then no intermediate count overflows unless the final count
			// does.
			if (d > 0 && (sum < 0 || sum+d < 0)) || (d < 0 && (sum > 0 || sum+d >= 0)) {
				// This error makes runCombined retry with fewer requests.
				return errOverflow
			}
			deltas[i] = d
			sum += d
		}
		v, err := rs[0].mutateCRDT(rs[0].key, crdt.Mutation{Kind: crdt.CounterKind, Delta: sum}, asCounter)
		if err != nil {
			return err
		}
		n, err := v.state.Count()
		if err != nil {
			return err
		}
		n -= sum
		for i, r := range rs {
			n += deltas[i]
			r.answer(n)
		}
		return nil
	}
}

func (r *request) parseDelta(sign int64) (int64, error) {
	if len(r.args) == 2 {
		return sign, nil
	}
	n, err := parseInt(r.args[2])
	if sign < 0 && n == math.MinInt64 {
		return 0, errorf("decrement would overflow")
	}
	return sign * n, err
}

// asCounter converts a decimal string to a counter CRDT. The initial count reuses the dot (unique ID) of the write
// that stored the string. If several nodes convert the string concurrently, their counters therefore merge without
// doubling the count.
func asCounter(v value) (crdt.State, error) {
	if v.state.Kind() == crdt.CounterKind {
		return v.state, nil
	}
	m := crdt.Mutation{Kind: crdt.CounterKind}
	text, err := v.text()
	if err == nil && text != nil {
		m, err = initialCountMutation(text)
	}
	if err != nil {
		return crdt.State{}, err
	}
	return crdt.State{}.Apply(m, v.Version.Clock().Max())
}

// initialCountMutation returns the mutation that starts a counter at the number in text. Two nodes may turn
// different versions of the same string into a counter, for example before and after an EXPIRE. Their mutations
// have the same Request ID, so the number counts only once when the counters merge.
func initialCountMutation(text []byte) (crdt.Mutation, error) {
	n, err := parseInt(text)
	return crdt.Mutation{Kind: crdt.CounterKind, Delta: n, Request: "\x00" + string(text)}, err
}
