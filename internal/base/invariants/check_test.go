package invariants

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCheck(t *testing.T) {
	require.NotPanics(t, func() { Check(true, "votes", "holds %d", 1) })

	var seen []Violation
	restore := Observe(func(v Violation) { seen = append(seen, v) })
	Check(false, "votes", "holds %d", 2)
	restore()
	require.Equal(t, []Violation{{Rule: "votes", Why: "holds 2"}}, seen)

	require.PanicsWithError(t, "invariant votes is broken: holds 3", func() { Check(false, "votes", "holds %d", 3) })
}
