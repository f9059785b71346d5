package invariants

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCheck(t *testing.T) {
	require.NotPanics(t, func() { Check(true, "votes", "holds %d", 1) })

	var seen []Violation
	restore := ObserveViolations(func(v Violation) { seen = append(seen, v) })
	Check(false, "votes", "holds %d", 2)
	restore()
	require.Equal(t, []Violation{{Rule: "votes", Why: "holds 2"}}, seen)

	require.PanicsWithError(t, "invariant votes is broken: holds 3", func() { Check(false, "votes", "holds %d", 3) })
}

// TestWhoIsTold: an observer comes before tolerance, and that before the report in the place of a panic.
func TestWhoIsTold(t *testing.T) {
	var told []string
	tell := func(who string) func(Violation) {
		return func(v Violation) { told = append(told, who+" "+v.Why) }
	}
	restore := ReportInsteadOfPanic(tell("first"))
	restoreSecond := ReportInsteadOfPanic(tell("second"))
	Check(false, "votes", "1")
	restoreSecond()
	resume := IgnoreViolations()
	Check(false, "votes", "2")
	stop := ObserveViolations(tell("observer"))
	Check(false, "votes", "3")
	stop()
	resume()
	Check(false, "votes", "4")
	restore()
	require.Equal(t, []string{"first 1", "observer 3", "first 4"}, told)
	require.Panics(t, func() { Check(false, "votes", "5") })
}
