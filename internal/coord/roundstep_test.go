package coord

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRoundDecision(t *testing.T) {
	for name, c := range map[string]struct {
		facts roundFacts
		want  roundStep
	}{
		"a write":                         {roundFacts{writes: true, settled: true}, roundSendWrites},
		"whose caller has left":           {roundFacts{writes: true, void: true}, roundAbandon},
		"under a low ballot":              {roundFacts{writes: true, low: true}, roundRetryHigh},
		"whose function was slow":         {roundFacts{writes: true, lapsed: true}, roundRetryLonger},
		"a read of what is chosen":        {roundFacts{settled: true, lapsed: true}, roundAnswer},
		"a read of what is not":           {roundFacts{sealable: true, low: true, maySealLow: true}, roundSendSeal},
		"under a high ballot":             {roundFacts{sealable: true, maySealLow: true}, roundRetryLow},
		"after too many low ones":         {roundFacts{sealable: true}, roundSendSeal},
		"with too few stamps for a seal":  {roundFacts{low: true}, roundRetryLow},
		"a read of a value that has gone": {roundFacts{sealable: true, low: true, expires: true}, roundSendExpiry},
	} {
		require.Equal(t, c.want, c.facts.next(), name)
	}
}
