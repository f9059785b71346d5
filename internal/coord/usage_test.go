package coord

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/replica"
)

// TestUsageNeedsAMajority: an owner may hold a strong write that has lost, so its word alone must not
// acknowledge the plain write on which that was built.
func TestUsageNeedsAMajority(t *testing.T) {
	says := func(use paxos.Use) ack {
		return ack{err: errs.Superseded, newer: paxos.Dot(paxos.BallotAbove(earlierStamp, 0) + uint64(use)), use: use}
	}
	used, unused, untraced := says(paxos.Used), says(paxos.Unused), says(paxos.Untraced)
	vote, silent := ack{}, ack{err: errs.Timeout}
	targets := make([]cluster.Target, 3)
	for i := range targets {
		targets[i].Node = new(cluster.Node)
		targets[i].UID = uint64(i + 1)
	}
	for name, c := range map[string]struct {
		attempts [][3]ack
		want     paxos.Use
	}{
		"two have had it":                {[][3]ack{{used, unused, used}}, paxos.Used},
		"one has, and one has voted":     {[][3]ack{{used, vote, silent}}, paxos.Used},
		"only one has":                   {[][3]ack{{used, unused, unused}}, paxos.Unused},
		"the third one is silent":        {[][3]ack{{used, unused, silent}}, paxos.Untraced},
		"the third one has crashed":      {[][3]ack{{used, unused, untraced}}, paxos.Untraced},
		"two have not":                   {[][3]ack{{untraced, unused, unused}}, paxos.Unused},
		"an earlier vote counts":         {[][3]ack{{vote, unused, unused}, {unused, used, unused}}, paxos.Used},
		"a missed answer may have voted": {[][3]ack{{vote, unused, silent}, {unused, unused, unused}}, paxos.Untraced},
	} {
		var told *usage
		for _, answers := range c.attempts {
			var attempt tally
			attempt.reset(replica.Need{Count: 2}, len(targets), time.Now())
			attempt.heedsBallots, attempt.earlier = true, told
			for i, a := range answers {
				attempt.note(i, a)
			}
			told = attempt.usage(targets)
		}
		require.Equal(t, c.want, told.verdict, name)
	}
}
