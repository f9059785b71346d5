package paxos

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRoundDecision(t *testing.T) {
	for name, c := range map[string]struct {
		facts RoundFacts
		want  RoundStep
	}{
		"a write":                         {RoundFacts{Writes: true, Settled: true}, RoundSendWrites},
		"whose caller has left":           {RoundFacts{Writes: true, Void: true}, RoundAbandon},
		"under a low ballot":              {RoundFacts{Writes: true, Low: true}, RoundRetryHigh},
		"whose function was slow":         {RoundFacts{Writes: true, Lapsed: true}, RoundRetryLonger},
		"a read of what is chosen":        {RoundFacts{Settled: true, Lapsed: true}, RoundAnswer},
		"a read of what is not":           {RoundFacts{Sealable: true, Low: true, MaySealLow: true}, RoundSendSeal},
		"under a high ballot":             {RoundFacts{Sealable: true, MaySealLow: true}, RoundRetryLow},
		"after too many low ones":         {RoundFacts{Sealable: true}, RoundSendSeal},
		"with too few stamps for a seal":  {RoundFacts{Low: true}, RoundRetryLow},
		"a read of a value that has gone": {RoundFacts{Sealable: true, Low: true, Expires: true}, RoundSendExpiry},
	} {
		require.Equal(t, c.want, c.facts.Next(), name)
	}
}
