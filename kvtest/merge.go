package kvtest

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"
)

// mergeCases is how many triples of values CheckMerge tries.
const mergeCases = 20_000

// CheckMerge tests that a function for kvstore.MergeFunc is commutative, associative and idempotent, and does not
// modify its arguments. It fails the test with the shortest counter-example that it finds. randomValue generates
// application values. It should often return small ones, because violations tend to need values that overlap.
//
// Replicas merge values in any order and any number of times, so a function that lacks these properties produces
// different values on different nodes.
func CheckMerge(t testing.TB, merge func(a, b []byte) []byte, randomValue func(r *rand.Rand) []byte) {
	t.Helper()
	if found := findMergeLawViolation(merge, randomValue); found != "" {
		t.Errorf("kvtest: the merge function is not valid for kvstore.MergeFunc:\n%s", found)
	}
}

// findMergeLawViolation describes the shortest input found for which merge violates a required property, or returns
// "".
func findMergeLawViolation(merge func(a, b []byte) []byte, randomValue func(r *rand.Rand) []byte) string {
	m := mergeChecker{merge: merge}
	r := rand.New(rand.NewPCG(1, 2))
	pool := [][]byte{}
	for range mergeCases {
		// Pick three inputs. Some are earlier inputs or merge results, because real replicas merge those again too.
		var v [3][]byte
		for i := range v {
			if len(pool) > 0 && r.IntN(2) == 0 {
				v[i] = pool[r.IntN(len(pool))]
			} else {
				v[i] = bytes.Clone(randomValue(r))
			}
		}
		m.checkLaws(v[0], v[1], v[2])
		for _, x := range [][]byte{v[0], merge(bytes.Clone(v[0]), bytes.Clone(v[1]))} {
			if len(pool) < 64 {
				pool = append(pool, bytes.Clone(x))
			} else {
				pool[r.IntN(len(pool))] = bytes.Clone(x)
			}
		}
	}
	return m.shortest
}

// A mergeChecker tests a merge function and keeps the shortest counter-example.
type mergeChecker struct {
	merge    func(a, b []byte) []byte
	shortest string
	size     int
}

func (m *mergeChecker) checkLaws(a, b, c []byte) {
	ab := m.mergeAndCheckInputsUnchanged(a, b)
	ba := m.mergeAndCheckInputsUnchanged(b, a)
	m.expectEqual("not commutative", "merge(a, b)", ab, "merge(b, a)", ba, a, b, nil)
	m.expectEqual("not idempotent", "merge(a, a)", m.mergeAndCheckInputsUnchanged(a, a), "a", a, a, nil, nil)
	m.expectEqual("not idempotent", "merge(merge(a, b), b)", m.mergeAndCheckInputsUnchanged(ab, b), "merge(a, b)", ab, a, b, nil)
	m.expectEqual("not associative", "merge(merge(a, b), c)", m.mergeAndCheckInputsUnchanged(ab, c),
		"merge(a, merge(b, c))", m.mergeAndCheckInputsUnchanged(a, m.mergeAndCheckInputsUnchanged(b, c)), a, b, c)
}

// mergeAndCheckInputsUnchanged merges copies of a and b, and returns a copy of the result. It records a counter-example if the
// function modifies its arguments.
func (m *mergeChecker) mergeAndCheckInputsUnchanged(a, b []byte) []byte {
	x := bytes.Clone(a)
	y := bytes.Clone(b)
	out := bytes.Clone(m.merge(x, y))
	if !bytes.Equal(a, x) || !bytes.Equal(b, y) {
		m.recordCounterExample(len(a)+len(b), fmt.Sprintf("it modifies its arguments\n  a = %q\n  b = %q", a, b))
	}
	return out
}

func (m *mergeChecker) expectEqual(law, left string, x []byte, right string, y []byte, values ...[]byte) {
	if bytes.Equal(x, y) {
		return
	}
	text := "it is " + law
	size := 0
	for i, v := range values {
		if v != nil {
			text += fmt.Sprintf("\n  %c = %q", 'a'+i, v)
		}
		size += len(v)
	}
	m.recordCounterExample(size, fmt.Sprintf("%s\n  %s = %q\n  %s = %q", text, left, x, right, y))
}

func (m *mergeChecker) recordCounterExample(size int, text string) {
	if m.shortest == "" || size < m.size {
		m.shortest = text
		m.size = size
	}
}
