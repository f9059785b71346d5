package resp

import (
	"math"

	"example.com/kvstore/crdt"
)

// counterCommand gives INCR and INCRBY, or with the sign -1 DECR and DECRBY. They add their sum to the
// counter, and each gets the count as it would have been after it.
func counterCommand(sign int64) func([]*request) error {
	return func(rs []*request) error {
		deltas := make([]int64, len(rs))
		sum := int64(0)
		for i, r := range rs {
			d, err := r.parseDelta(sign)
			if err != nil {
				return err
			}
			// With one sign no count in between overflows unless the last one does.
			if (d > 0 && (sum < 0 || sum+d < 0)) || (d < 0 && (sum > 0 || sum+d >= 0)) {
				return errOverflow // so combine takes fewer at a time
			}
			deltas[i] = d
			sum = sum + d
		}
		v, err := rs[0].mutate(rs[0].key, crdt.Mutation{Kind: crdt.CounterKind, Delta: sum}, asCounter)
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

// asCounter makes a counter of a string of digits. The number counts once however many nodes convert it at a
// time: it has the dot of the string's own write.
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

// initialCountMutation gives the mutation that counts the number of a string. It has a request id, since two nodes may
// convert the string under different dots, as after an EXPIRE.
func initialCountMutation(text []byte) (crdt.Mutation, error) {
	n, err := parseInt(text)
	return crdt.Mutation{Kind: crdt.CounterKind, Delta: n, Request: "\x00" + string(text)}, err
}
