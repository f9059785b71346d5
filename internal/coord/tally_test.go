package coord

import (
	"math/bits"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// A race is a search over one plain write at Quorum. A write with the stamp earlier was acknowledged
// by a majority before it began. Owners answer in any order or not at all, and before each answer
// a concurrent write may arrive there, above everything or just above the attempt.
type race struct {
	targets  []cluster.Target
	holders  uint64 // of the earlier write
	forgives bool   // the seeded bug: every owner counts as heard after the first attempt

	longest, hidden int // attempts of one call; calls that ended below the earlier write
}

const earlierStamp = 1000

func (r *race) attempt(w Write, stamp uint64, number int) {
	r.longest = max(r.longest, number)
	var t writeTally
	t.reset(replica.Need{Count: replica.Majority(len(r.targets))}, len(r.targets), time.Now())
	t.earlierResponders = maskOfUIDs(r.targets, w.responders)
	if r.forgives && number > 1 {
		t.earlierResponders = ^uint64(0)
	}
	r.answer(t, w, stamp, number)
}

func (r *race) answer(t writeTally, w Write, stamp uint64, number int) {
	switch t.Verdict() {
	case replica.Done:
		if stamp < earlierStamp {
			r.hidden++
		}
		return
	case replica.RaiseTimestamp:
		w.responders = append([]uint64(nil), w.responders...)
		new(Coordinator).prepareRetryWithNewTimestamp(&w, t.Newer(), t.ownersThatStored(r.targets), 0)
		r.attempt(w, w.above.Stamp+1, number+1)
		return
	}
	for i := range r.targets {
		if t.answers[i].Done {
			continue
		}
		for _, concurrent := range []uint64{0, stamp + 1, stamp + 2*earlierStamp} {
			held := max(concurrent, r.holders>>i&1*earlierStamp)
			next, a := t, writeReply{}
			next.answers = append([]OwnerReplyOutcome(nil), t.answers...)
			if held > stamp {
				a = writeReply{err: errs.Superseded, newer: vclock.Dot{Stamp: held}}
			}
			next.recordAnswer(i, a)
			r.answer(next, w, stamp, number)
		}
	}
}

// TestWriteEndsAboveEarlierOnes: however often a write is overtaken, it ends within one attempt more
// than there are owners, and above each write that was acknowledged before it began.
func TestWriteEndsAboveEarlierOnes(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	for _, forgives := range []bool{false, true} {
		hidden := 0
		for owners := 1; owners <= 3; owners++ {
			r := race{forgives: forgives}
			for i := range owners {
				r.targets = append(r.targets, cluster.Target{Node: &cluster.Node{}})
				r.targets[i].UID = uint64(1 + i)
			}
			for r.holders = range uint64(1) << owners {
				if bits.OnesCount64(r.holders) >= replica.Majority(owners) {
					r.attempt(Write{}, 1, 1)
				}
			}
			require.LessOrEqual(t, r.longest, owners+1)
			hidden += r.hidden
		}
		require.Equal(t, forgives, hidden > 0)
	}
}

// TestNoGuessAtAll: in every order of votes, objections, failures and silence, a write at All is stamped again only
// when the objections leave no majority that could have voted for it. It waits only for owners that may still answer.
func TestNoGuessAtAll(t *testing.T) {
	objection := writeReply{err: errs.Superseded, newer: vclock.Dot{Stamp: 9, Actor: new(store.LocalNode).LastWriterWinsActor(paxos.Tentative)}}
	for owners := 1; owners <= 5; owners++ {
		targets, raisedTimestamps := make([]cluster.Target, owners), 0
		var search func(now writeTally, objections int)
		search = func(now writeTally, objections int) {
			if now.attemptVerdict(targets) == replica.RaiseTimestamp && !now.canKeepTimestamp(targets) {
				raisedTimestamps++
				require.Less(t, owners-objections, replica.Majority(owners), "%v", now.answers)
			}
			require.True(t, now.isDecided(targets) || now.pending > 0)
			for i := range targets {
				for n, a := range []writeReply{{}, objection, {err: errs.Down, unsure: true}} {
					if next := now; !now.answers[i].Done {
						next.answers = append([]OwnerReplyOutcome(nil), now.answers...)
						next.recordAnswer(i, a)
						search(next, objections+n%2)
					}
				}
			}
		}
		var start writeTally
		start.reset(replica.Need{Count: owners}, owners, time.Now())
		start.orderedWithPaxos = true
		search(start, 0)
		require.Positive(t, raisedTimestamps)
	}
}

// TestUsageNeedsAMajority: an owner may hold a strong write that has lost, so its word alone must not
// acknowledge the plain write on which that was built.
func TestUsageNeedsAMajority(t *testing.T) {
	says := func(use paxos.WriteVisibility) writeReply {
		return writeReply{
			err: errs.Superseded, newer: paxos.WriteIDForBallot(paxos.BallotAbove(earlierStamp, 0) + uint64(use)), visibility: use,
		}
	}
	used, unused, untraced := says(paxos.WasVisible), says(paxos.NeverVisible), says(paxos.VisibilityUnknown)
	vote, silent := writeReply{}, writeReply{err: errs.Timeout}
	targets := make([]cluster.Target, 3)
	for i := range targets {
		targets[i].Node = new(cluster.Node)
		targets[i].UID = uint64(i + 1)
	}
	for name, c := range map[string]struct {
		attempts [][3]writeReply
		want     paxos.WriteVisibility
	}{
		"two have had it":                {[][3]writeReply{{used, unused, used}}, paxos.WasVisible},
		"one has, and one has voted":     {[][3]writeReply{{used, vote, silent}}, paxos.WasVisible},
		"only one has":                   {[][3]writeReply{{used, unused, unused}}, paxos.NeverVisible},
		"the third one is silent":        {[][3]writeReply{{used, unused, silent}}, paxos.VisibilityUnknown},
		"the third one has crashed":      {[][3]writeReply{{used, unused, untraced}}, paxos.VisibilityUnknown},
		"two have not":                   {[][3]writeReply{{untraced, unused, unused}}, paxos.NeverVisible},
		"an earlier vote counts":         {[][3]writeReply{{vote, unused, unused}, {unused, used, unused}}, paxos.WasVisible},
		"a missed answer may have voted": {[][3]writeReply{{vote, unused, silent}, {unused, unused, unused}}, paxos.VisibilityUnknown},
	} {
		var told *writeVisibilityReports
		for _, answers := range c.attempts {
			var attempt writeTally
			attempt.reset(replica.Need{Count: 2}, len(targets), time.Now())
			attempt.orderedWithPaxos, attempt.earlierReports = true, told
			for i, a := range answers {
				attempt.recordAnswer(i, a)
			}
			told = attempt.collectVisibilityReports(targets)
		}
		require.Equal(t, c.want, told.verdict, name)
	}
}
