package coord

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestReadDecision(t *testing.T) {
	for name, c := range map[string]struct {
		facts readFacts
		want  readStep
	}{
		"a plain value":                      {readFacts{levelMet: true}, stepAnswer},
		"no room for the value":              {readFacts{lacksMemory: true}, stepAwaitMemory},
		"too few answers":                    {readFacts{}, stepFail},
		"digests differ":                     {readFacts{levelMet: true, digestMismatch: true}, stepRetryWithoutDigests},
		"nothing, under two horizons":        {readFacts{levelMet: true, gcAdvancedDuringRead: true, possiblyPurged: true}, stepRetry},
		"a value that another owner purged":  {readFacts{levelMet: true, possiblyPurged: true}, stepRetryWithoutDigests},
		"a chosen value":                     {readFacts{levelMet: true, mustBeChosen: true, chosen: true}, stepAnswer},
		"one that has expired":               {readFacts{levelMet: true, mustBeChosen: true, chosen: true, expired: true}, stepAnswer},
		"one that has expired, at Strong":    {readFacts{levelMet: true, mustBeChosen: true, chosen: true, expired: true, strong: true}, stepBallot},
		"an accept is under way":             {readFacts{levelMet: true, mustBeChosen: true}, stepPoll},
		"the owners go on differing":         {readFacts{levelMet: true, mustBeChosen: true, polls: maxReadPolls}, stepBallot},
		"one owner is not firm":              {readFacts{levelMet: true, mustBeChosen: true, agreed: true, canAskOthers: true}, stepAskOthers},
		"and there is no other":              {readFacts{levelMet: true, mustBeChosen: true, agreed: true}, stepPoll},
		"and there is no other, at Strong":   {readFacts{levelMet: true, mustBeChosen: true, agreed: true, strong: true}, stepBallot},
		"and the other is silent":            {readFacts{search: askedOthers}, stepPoll},
		"and the other is silent, at Strong": {readFacts{search: askedOthers, strong: true}, stepBallot},
		"and the other is not firm either": {readFacts{levelMet: true, mustBeChosen: true, agreed: true, canAskOthers: true,
			search: askedOthers}, stepPoll},
		"which is not asked again": {readFacts{levelMet: true, mustBeChosen: true, agreed: true, canAskOthers: true,
			search: othersNoHelp}, stepPoll},
		"a promise or a floor that stays": {readFacts{levelMet: true, mustBeChosen: true, agreed: true,
			search: othersNoHelp, polls: maxReadPolls}, stepBallot},
		"the majority is gone in the meantime": {readFacts{search: othersNoHelp}, stepFail},
	} {
		require.Equal(t, c.want, c.facts.nextStep(), name)
	}
}
