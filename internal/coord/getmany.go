package coord

import (
	"context"
	"slices"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/coord/session"
	"example.com/kvstore/internal/room"
	"example.com/kvstore/replica"
)

// GetMany reads the keys whose entry in failed is nil, and sets that entry where it cannot.
// If ctx has a room.Claim that becomes Short, nothing of the result may be used.
func (c *Coordinator) GetMany(ctx context.Context, keys []string, level Level, failed []error) []Found {
	c.Counts.Gets.Add(uint64(len(keys)))
	var todo []int
	for i := range keys {
		if failed[i] == nil {
			todo = append(todo, i)
		}
	}
	c.Counts.FailedGets.Add(uint64(len(keys) - len(todo)))
	got := make([]Found, len(keys))
	oneByOne := level == Strong || session.Of(ctx) != nil || len(todo) <= 1
	if !oneByOne && !c.mustReadElsewhere() && !c.Stranded(level) {
		todo = c.getTogether(ctx, keys, level, todo, got)
	}
	claim := room.Of(ctx)
	run.Each(OneByOne, todo, func(i int) {
		if claim.Short() {
			failed[i] = room.ErrFull
			return
		}
		got[i], failed[i] = c.getInSession(ctx, keys[i], level)
		if failed[i] != nil && !claim.Short() {
			c.Counts.FailedGets.Add(1)
		}
	})
	return got
}

// A keyRead is one key among those that are read together.
type keyRead struct {
	replica.Read
	index   int // in the call
	key     string
	targets []cluster.Target
	asked   int          // targets[:asked] were
	holders replica.Need // see holdersNeeded
}

func (k *keyRead) pending() bool { return k.Verdict() == replica.Pending }

// needsNoRepair reports whether enough owners have given the same answer, and hold its record if it has one.
func (k *keyRead) needsNoRepair() bool {
	if k.Verdict() != replica.Done || !k.Agreed() {
		return false
	}
	return !k.Joined().Found() || k.holders.Met(k.HolderSet())
}

// askNext adds the key, the n-th of its call, to the share of its next owner if that has room.
func (k *keyRead) askNext(n int, all *shares) {
	if s := all.of(k.targets[k.asked].Node, 0); s.keyBytes+len(k.key) <= replica.ManyBytes {
		s.add(slot{n, k.asked}, k.key, replica.Record{})
	}
	k.asked++
}

// getTogether reads keys with one message to each owner. It gives those that must be read one
// by one, to repair a difference or to learn the reason of a failure.
func (c *Coordinator) getTogether(ctx context.Context, keys []string, level Level, todo []int, got []Found) (left []int) {
	deadline, ended := c.life.Deadline(ctx)
	v, err := c.Readable(ctx, level, deadline)
	if ended != nil || err != nil {
		return todo
	}
	var reads []*keyRead
	var first shares
	start := run.Now()
	for _, i := range todo {
		p := v.Partition(bytesOf(keys[i]))
		targets, need, err := choose(v, p, &Failure{Op: OpGet, Level: level}, nil)
		countsByCentre := len(need.Groups) > 0 && !v.Moving(p)
		if err != nil || countsByCentre {
			left = append(left, i)
			continue
		}
		asked := askedAtFirst(targets, need, v.Moving(p), start)
		k := &keyRead{Read: replica.NewRead(need, len(targets)), index: i, key: keys[i], targets: targets, holders: holdersNeeded(targets, level, need, false)}
		for range asked {
			k.askNext(len(reads), &first)
		}
		reads = append(reads, k)
	}
	if lacksRoom := c.collectReads(ctx, v, first, reads, deadline); lacksRoom > 0 {
		_ = room.Of(ctx).Wait(ctx, deadline, lacksRoom) // the reads that follow tell of a failure
		return todo
	}
	for _, k := range reads {
		if k.needsNoRepair() {
			got[k.index] = found(k.Joined(), 0)
		} else {
			left = append(left, k.index)
		}
	}
	return left
}

// leftOut reports whether an owner had no room for a value. A caller who counts its room does better
// to ask for fewer keys than to have them all read one by one.
func leftOut(a replica.ManyAnswer) bool { return a.Status == replica.Overloaded }

// collectReads sends the shares and counts what comes back in time. After each SpareAfter it
// asks one more owner of every key that is still open, and counts the time against the first owners that are
// silent, as a single read does. It ends at an answer that the caller has no room for, and gives its size.
func (c *Coordinator) collectReads(ctx context.Context, v *cluster.View, first shares, reads []*keyRead, deadline time.Time) (lacksRoom int) {
	answered := make(chan *share, (1+replica.MaxOwners)*len(v.Nodes)) // all that may be asked
	c.sendShares(v, replica.OpReadMany, first, answered, deadline)
	spareAt, silent := run.Now().Add(first.patience()), slices.Clone(first)
	for outstanding := len(first); outstanding > 0 && slices.ContainsFunc(reads, (*keyRead).pending); {
		s, err := run.Wait(ctx, run.Earlier(spareAt, deadline), answered)
		if err == nil {
			outstanding--
			silent = slices.DeleteFunc(silent, func(other *share) bool { return other == s })
			lacksRoom = c.countShare(ctx, s, reads)
			if lacksRoom > 0 {
				return lacksRoom
			}
			continue
		}
		if ctx.Err() != nil || !spareAt.Before(deadline) {
			return 0
		}
		for _, s := range silent {
			s.to.NoteRead(run.Now(), run.Since(s.sent))
		}
		var spares shares
		for n, k := range reads {
			if k.pending() && k.asked < len(k.targets) {
				k.askNext(n, &spares)
			}
		}
		c.Counts.SpareReads.Add(uint64(len(spares)))
		c.sendShares(v, replica.OpReadMany, spares, answered, deadline)
		outstanding, spareAt = outstanding+len(spares), run.Now().Add(spares.patience())
	}
	return 0
}

// countShare counts an owner's answer for each key of its share. If the caller has no room for the values it
// counts nothing, and gives their size.
func (c *Coordinator) countShare(ctx context.Context, s *share, reads []*keyRead) (lacksRoom int) {
	size := s.room()
	fits := room.Take(ctx, size)
	if !fits || (slices.ContainsFunc(s.reply.Answers, leftOut) && room.Of(ctx).Hurried()) {
		return max(size, 1)
	}
	for n, at := range s.slots {
		answered := s.failed.err == nil && s.reply.Answers[n].Status == replica.OK
		if answered && c.store.Clock.ObserveRecord(&s.reply.Answers[n].Record) == nil {
			reads[at.key].Answer(at.target, s.reply.Answers[n].Record)
		} else {
			reads[at.key].Fail(at.target)
		}
	}
	return 0
}
