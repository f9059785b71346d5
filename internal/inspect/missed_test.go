package inspect

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMissedWritesAreTolerated(t *testing.T) {
	for _, test := range []struct {
		name                   string
		up, answered, complete int
		afterOverload          bool
		afterAbsence           bool
	}{
		{"one of three", 2, 2, 2, false, false},
		{"two of three", 2, 2, 1, true, false},
		{"three of three", 2, 2, 0, true, true},
		{"one of two", 1, 1, 1, false, false},
		{"two of four", 3, 3, 2, false, false},
		{"four of nine", 8, 8, 5, false, false},
		{"five of nine", 8, 8, 4, true, false},
		{"eight of nine", 8, 8, 1, true, false},
		{"nine of nine", 8, 8, 0, true, true},
		{"the others are too busy to reply", 2, 0, 0, true, false},
		{"one has missed writes, and one is silent", 2, 1, 0, true, false},
		{"the only owner", 0, 0, 0, false, false},
	} {
		m := MissedWrites{Up: test.up, Answered: test.answered, Complete: test.complete, Unknown: test.up - test.answered}
		require.Equal(t, test.afterOverload, m.AreTolerated(), test.name)
		m.WasAway = true
		require.Equal(t, test.afterAbsence, m.AreTolerated(), "%s, after an absence", test.name)
	}
}
