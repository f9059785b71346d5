package coord

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestReadDecision(t *testing.T) {
	for name, c := range map[string]struct {
		facts readAttemptSummary
		want  readStep
	}{
		"a plain value":                      {readAttemptSummary{levelMet: true}, stepAnswer},
		"no room for the value":              {readAttemptSummary{lacksMemory: true}, stepAwaitMemory},
		"too few answers":                    {readAttemptSummary{}, stepFail},
		"digests differ":                     {readAttemptSummary{levelMet: true, digestMismatch: true}, stepRetryWithoutDigests},
		"nothing, under two horizons":        {readAttemptSummary{levelMet: true, gcAdvancedDuringRead: true, possiblyPurged: true}, stepRetry},
		"a value that another owner purged":  {readAttemptSummary{levelMet: true, possiblyPurged: true}, stepRetryWithoutDigests},
		"a chosen value":                     {readAttemptSummary{levelMet: true, mustBeChosen: true, chosen: true}, stepAnswer},
		"one that has expired":               {readAttemptSummary{levelMet: true, mustBeChosen: true, chosen: true, expired: true}, stepAnswer},
		"one that has expired, at Strong":    {readAttemptSummary{levelMet: true, mustBeChosen: true, chosen: true, expired: true, strong: true}, stepBallot},
		"an accept is under way":             {readAttemptSummary{levelMet: true, mustBeChosen: true}, stepPoll},
		"the owners go on differing":         {readAttemptSummary{levelMet: true, mustBeChosen: true, polls: maxReadPolls}, stepBallot},
		"one owner is contested":             {readAttemptSummary{levelMet: true, mustBeChosen: true, agreed: true, canAskOthers: true}, stepAskOthers},
		"and there is no other":              {readAttemptSummary{levelMet: true, mustBeChosen: true, agreed: true}, stepPoll},
		"and there is no other, at Strong":   {readAttemptSummary{levelMet: true, mustBeChosen: true, agreed: true, strong: true}, stepBallot},
		"and the other is silent":            {readAttemptSummary{search: askedOthers}, stepPoll},
		"and the other is silent, at Strong": {readAttemptSummary{search: askedOthers, strong: true}, stepBallot},
		"and the other is contested too": {readAttemptSummary{levelMet: true, mustBeChosen: true, agreed: true, canAskOthers: true,
			search: askedOthers}, stepPoll},
		"which is not asked again": {readAttemptSummary{levelMet: true, mustBeChosen: true, agreed: true, canAskOthers: true,
			search: othersNoHelp}, stepPoll},
		"a promise or a floor that stays": {readAttemptSummary{levelMet: true, mustBeChosen: true, agreed: true,
			search: othersNoHelp, polls: maxReadPolls}, stepBallot},
		"the majority is gone in the meantime": {readAttemptSummary{search: othersNoHelp}, stepFail},
	} {
		require.Equal(t, c.want, c.facts.nextStep(), name)
	}
}
