package coord

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestReadDecision(t *testing.T) {
	for name, c := range map[string]struct {
		facts readSummary
		want  readStep
	}{
		"a plain value":                      {readSummary{levelMet: true}, stepAnswer},
		"no room for the value":              {readSummary{lacksMemory: true}, stepAwaitMemory},
		"too few answers":                    {readSummary{}, stepFail},
		"digests differ":                     {readSummary{levelMet: true, digestMismatch: true}, stepRetryWithoutDigests},
		"nothing, under two horizons":        {readSummary{levelMet: true, gcAdvancedDuringRead: true, possiblyPurged: true}, stepRetry},
		"a value that another owner purged":  {readSummary{levelMet: true, possiblyPurged: true}, stepRetryWithoutDigests},
		"a chosen value":                     {readSummary{levelMet: true, mustBeChosen: true, chosen: true}, stepAnswer},
		"one that has expired":               {readSummary{levelMet: true, mustBeChosen: true, chosen: true, expired: true}, stepAnswer},
		"one that has expired, at Strong":    {readSummary{levelMet: true, mustBeChosen: true, chosen: true, expired: true, strong: true}, stepBallot},
		"an accept is under way":             {readSummary{levelMet: true, mustBeChosen: true}, stepPoll},
		"the owners go on differing":         {readSummary{levelMet: true, mustBeChosen: true, polls: maxReadPolls}, stepBallot},
		"one owner is not firm":              {readSummary{levelMet: true, mustBeChosen: true, agreed: true, canAskOthers: true}, stepAskOthers},
		"and there is no other":              {readSummary{levelMet: true, mustBeChosen: true, agreed: true}, stepPoll},
		"and there is no other, at Strong":   {readSummary{levelMet: true, mustBeChosen: true, agreed: true, strong: true}, stepBallot},
		"and the other is silent":            {readSummary{search: askedOthers}, stepPoll},
		"and the other is silent, at Strong": {readSummary{search: askedOthers, strong: true}, stepBallot},
		"and the other is not firm either": {readSummary{levelMet: true, mustBeChosen: true, agreed: true, canAskOthers: true,
			search: askedOthers}, stepPoll},
		"which is not asked again": {readSummary{levelMet: true, mustBeChosen: true, agreed: true, canAskOthers: true,
			search: othersNoHelp}, stepPoll},
		"a promise or a floor that stays": {readSummary{levelMet: true, mustBeChosen: true, agreed: true,
			search: othersNoHelp, polls: maxReadPolls}, stepBallot},
		"the majority is gone in the meantime": {readSummary{search: othersNoHelp}, stepFail},
	} {
		require.Equal(t, c.want, c.facts.nextStep(), name)
	}
}
