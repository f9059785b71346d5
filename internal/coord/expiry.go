package coord

import (
	"context"
	"slices"
	"time"

	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/coord/session"
	"example.com/kvstore/internal/coord/siblings"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// Each node judges expiry by its own clock. So for MaxClockOffset after a deadline, a node with a slower clock could
// still find a value that a read has missed. A read at a majority therefore has such a value deleted before it
// answers, as a strong call does (rule: read-expiry).

// HasJustExpired reports whether a read at the level, which has found no value in rec, must call DeleteExpired.
func (c *Coordinator) HasJustExpired(key string, level Level, rec replica.Record) bool {
	mayExpire := rec.Causal || rec.Deadline > 0
	if !mayExpire || level == Strong || !c.store.Place().Strong() || !defences.ReadExpiry {
		return false
	}
	v := c.cluster.View()
	if v.Alone() || !level.Majority(len(v.Ring.Owners(v.Partition(bytesOf(key))))) {
		return false
	}
	set, _ := rec.Set() // The read has decoded it.
	aliveBySlowestClock := siblings.Alive(set, c.cluster.Time().Add(-c.life.MaxClockOffset))
	return len(aliveBySlowestClock) > 0 && !isWrittenLow(set)
}

// isWrittenLow reports whether a set shows a write at a low level. The delete of its value could discard other such
// writes, which have no order with ballots. A change of a counter, set or map at a majority has the dot of a ballot.
func isWrittenLow(set vclock.Set) bool {
	return slices.ContainsFunc(set.Siblings, func(s vclock.Sibling) bool {
		plainOrChange := set.IsPlain() || crdt.Encoded(s.Value)
		return plainOrChange && !s.Dot.Strong() && paxos.StandingOf(s.Dot) == paxos.Low
	})
}

// DeleteExpired has the value that a read has found in rec deleted, unless it has been replaced or renewed. It gives what
// the key then holds, whose expiry is judged as in a Strong read.
func (c *Coordinator) DeleteExpired(ctx context.Context, key string, rec replica.Record) (Found, error) {
	deadline, err := c.life.Deadline(ctx)
	if err != nil {
		f := Failure{Op: OpGet, Key: key, Level: Quorum}
		return Found{}, f.Because(err)
	}
	call := c.newReadingCall(ctx, key, Quorum, rec.Dot.Stamp, deadline)
	call.decide = func(f *paxos.Found, now time.Time) (decision, error) { return withoutWrite(f.Set, now, nil), nil }
	out, err := call.run()
	if err != nil {
		c.Counts.FailedGets.Add(1)
		return Found{}, err
	}
	got := foundAt(out.chosen, out.horizon)
	session.NoteRecord(ctx, key, got.Record)
	return got, nil
}
