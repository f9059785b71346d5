package kvtest

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/invariants"
)

// errorList is a test that only collects its errors.
type errorList struct {
	testing.TB
	errors []string
}

func (l *errorList) Errorf(format string, args ...any) {
	l.errors = append(l.errors, fmt.Sprintf(format, args...))
}

func TestFailedCheckNamesItsSeed(t *testing.T) {
	var list errorList
	Run(t, 17, &Options{Nodes: 1}, func(c *Cluster) {
		list.TB, c.T = c.T, &list
		invariants.Check(false, "horizon", "first")
		invariants.Check(false, "horizon", "second")
		c.T = list.TB
	})
	require.Len(t, list.errors, 1)
	require.Regexp(t, "^seed 17, at .*horizon is broken: first$", list.errors[0])
	require.Panics(t, func() { invariants.Check(false, "horizon", "after the run") })
}
