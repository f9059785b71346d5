package coord

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/replica"
)

func TestWriteDecision(t *testing.T) {
	const superseded = replica.Restamp
	for name, c := range map[string]struct {
		facts writeFacts
		want  writeStep
	}{
		"enough votes":                     {writeFacts{verdict: replica.Done}, writeAcknowledge},
		"too few owners":                   {writeFacts{verdict: replica.Impossible}, writeFail},
		"the time is over":                 {writeFacts{verdict: replica.Pending}, writeFail},
		"the owners have changed":          {writeFacts{verdict: replica.Impossible, newerEpoch: true}, writeFollowEpoch},
		"a majority holds a newer write":   {writeFacts{verdict: superseded}, writeRestamp},
		"a majority has voted even so":     {writeFacts{verdict: superseded, inOrder: true, inDoubt: true}, writeResend},
		"a read may have shown it":         {writeFacts{verdict: superseded, inDoubt: true}, writeInquire},
		"an owner has a ballot above it":   {writeFacts{verdict: replica.Impossible, outbid: true, newerEpoch: true}, writeInquire},
		"this node has promised one since": {writeFacts{verdict: superseded, inOrder: true, ballotAbove: true}, writeInquire},

		"only a promise was against it":     {writeFacts{state: inquiring}, writeResend},
		"an Update was built on it":         {writeFacts{state: inquiring, covered: true, fate: paxos.Applied}, writeSpread},
		"an Update has not seen it":         {writeFacts{state: inquiring, covered: true, fate: paxos.Lost}, writeRemake},
		"Updates keep superseding it":       {writeFacts{state: inquiring, covered: true, fate: paxos.Lost, remakes: maxRemakes}, writePropose},
		"a put has replaced it":             {writeFacts{state: inquiring, covered: true, fate: paxos.Overwritten}, writeTrace},
		"and a majority had it before that": {writeFacts{state: inquiring, covered: true, fate: paxos.Overwritten, use: paxos.Used}, writeSpread},

		"owners repeat their votes":     {writeFacts{state: tracing, verdict: replica.Done}, writeAcknowledge},
		"a majority has had it":         {writeFacts{state: tracing, outbid: true, use: paxos.Used}, writeSpread},
		"a majority has not":            {writeFacts{state: tracing, outbid: true, use: paxos.Unused}, writeRemake},
		"the owners have forgotten":     {writeFacts{state: tracing, verdict: superseded, metBallot: true, use: paxos.Untraced}, writeGiveUp},
		"but it has never met a ballot": {writeFacts{state: tracing, verdict: superseded, use: paxos.Untraced}, writeRestamp},
		"the owners change meanwhile":   {writeFacts{state: tracing, verdict: replica.Impossible, newerEpoch: true}, writeFollowEpoch},
	} {
		require.Equal(t, c.want, c.facts.next(), name)
	}
}
