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
		"a write":                         {BatchFacts{Writes: true, Settled: true}, BatchSendWrites},
		"whose caller has left":           {BatchFacts{Writes: true, Void: true}, BatchAbandon},
		"under a low ballot":              {BatchFacts{Writes: true, Low: true}, BatchRetryHigh},
		"whose function was slow":         {BatchFacts{Writes: true, Lapsed: true}, BatchRetryLonger},
		"a read of what is chosen":        {BatchFacts{Settled: true, Lapsed: true}, BatchAnswer},
		"a read of what is not":           {BatchFacts{Sealable: true, Low: true, MaySealLow: true}, BatchSendSeal},
		"under a high ballot":             {BatchFacts{Sealable: true, MaySealLow: true}, BatchRetryLow},
		"after too many low ones":         {BatchFacts{Sealable: true}, BatchSendSeal},
		"with too few stamps for a seal":  {BatchFacts{Low: true}, BatchRetryLow},
		"a read of a value that has gone": {BatchFacts{Sealable: true, Low: true, Expires: true}, BatchSendExpiry},
	} {
		require.Equal(t, c.want, c.facts.Next(), name)
	}
}
