package paxos

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRoundDecision(t *testing.T) {
	for name, c := range map[string]struct {
		facts BatchSummary
		want  BatchAction
	}{
		"a write":                         {BatchSummary{HasWrites: true, CanSkipAccept: true}, BatchSendWrites},
		"whose caller has left":           {BatchSummary{HasWrites: true, Cancelled: true}, BatchAbandon},
		"under a low ballot":              {BatchSummary{HasWrites: true, IsLowBallot: true}, BatchRetryHigh},
		"whose function was slow":         {BatchSummary{HasWrites: true, LeaseExpired: true}, BatchRetryLonger},
		"a read of what is chosen":        {BatchSummary{CanSkipAccept: true, LeaseExpired: true}, BatchAnswer},
		"a read of what is not":           {BatchSummary{HasTimestampsForNoOp: true, IsLowBallot: true, CanUseLowBallot: true}, BatchSendNoOp},
		"under a high ballot":             {BatchSummary{HasTimestampsForNoOp: true, CanUseLowBallot: true}, BatchRetryLow},
		"after too many low ones":         {BatchSummary{HasTimestampsForNoOp: true}, BatchSendNoOp},
		"with too few stamps for a no-op": {BatchSummary{IsLowBallot: true}, BatchRetryLow},
		"a read of a value that has gone": {BatchSummary{HasTimestampsForNoOp: true, IsLowBallot: true, MustDeleteExpired: true}, BatchSendExpiry},
	} {
		require.Equal(t, c.want, c.facts.NextAction(), name)
	}
}
