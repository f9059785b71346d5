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
		"a plain value":                        {readFacts{enough: true}, stepAnswer},
		"no room for the value":                {readFacts{lacksRoom: true}, stepAwaitRoom},
		"too few answers":                      {readFacts{}, stepFail},
		"digests differ":                       {readFacts{enough: true, unclear: true}, stepWhole},
		"nothing, under two horizons":          {readFacts{enough: true, spans: true, disputed: true}, stepAgain},
		"a value that another owner purged":    {readFacts{enough: true, disputed: true}, stepWhole},
		"a chosen value":                       {readFacts{enough: true, needsFirm: true, chosen: true}, stepAnswer},
		"one that has expired":                 {readFacts{enough: true, needsFirm: true, chosen: true, expired: true}, stepAnswer},
		"one that has expired, at Strong":      {readFacts{enough: true, needsFirm: true, chosen: true, expired: true, strong: true}, stepBallot},
		"an accept is under way":               {readFacts{enough: true, needsFirm: true}, stepLook},
		"the owners go on differing":           {readFacts{enough: true, needsFirm: true, looks: maxLooks}, stepBallot},
		"one owner is not firm":                {readFacts{enough: true, needsFirm: true, agreed: true, others: true}, stepOthers},
		"and there is no other":                {readFacts{enough: true, needsFirm: true, agreed: true}, stepLook},
		"and there is no other, at Strong":     {readFacts{enough: true, needsFirm: true, agreed: true, strong: true}, stepBallot},
		"and the other is silent":              {readFacts{firmSearch: askedOthers}, stepLook},
		"and the other is silent, at Strong":   {readFacts{firmSearch: askedOthers, strong: true}, stepBallot},
		"and the other is not firm either":     {readFacts{enough: true, needsFirm: true, agreed: true, others: true, firmSearch: askedOthers}, stepLook},
		"which is not asked again":             {readFacts{enough: true, needsFirm: true, agreed: true, others: true, firmSearch: othersNoHelp}, stepLook},
		"a promise or a floor that stays":      {readFacts{enough: true, needsFirm: true, agreed: true, firmSearch: othersNoHelp, looks: maxLooks}, stepBallot},
		"the majority is gone in the meantime": {readFacts{firmSearch: othersNoHelp}, stepFail},
	} {
		require.Equal(t, c.want, c.facts.next(), name)
	}
}
