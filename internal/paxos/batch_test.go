package paxos

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRoundDecision(t *testing.T) {
	for name, c := range map[string]struct {
		facts BatchFacts
		want  BatchStep
	}{
		"a write":                         {BatchFacts{HasWrites: true, CanSkipAccept: true}, BatchSendWrites},
		"whose caller has left":           {BatchFacts{HasWrites: true, Cancelled: true}, BatchAbandon},
		"under a low ballot":              {BatchFacts{HasWrites: true, IsLowBallot: true}, BatchRetryHigh},
		"whose function was slow":         {BatchFacts{HasWrites: true, LeaseExpired: true}, BatchRetryLonger},
		"a read of what is chosen":        {BatchFacts{CanSkipAccept: true, LeaseExpired: true}, BatchAnswer},
		"a read of what is not":           {BatchFacts{HasTimestampsForNoOp: true, IsLowBallot: true, CanUseLowBallot: true}, BatchSendNoOp},
		"under a high ballot":             {BatchFacts{HasTimestampsForNoOp: true, CanUseLowBallot: true}, BatchRetryLow},
		"after too many low ones":         {BatchFacts{HasTimestampsForNoOp: true}, BatchSendNoOp},
		"with too few stamps for a seal":  {BatchFacts{IsLowBallot: true}, BatchRetryLow},
		"a read of a value that has gone": {BatchFacts{HasTimestampsForNoOp: true, IsLowBallot: true, MustDeleteExpired: true}, BatchSendExpiry},
	} {
		require.Equal(t, c.want, c.facts.NextStep(), name)
	}
}
