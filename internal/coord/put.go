package coord

import (
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/defences"
	"example.com/kvstore/internal/errs"
	"example.com/kvstore/internal/run"
	"example.com/kvstore/internal/session"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
	"example.com/kvstore/vclock"
)

// A Write is a put, a delete or an update on its way, here or forwarded by another node.
type Write struct {
	Op, Key string
	Value   []byte
	Options
	// A Causal write supersedes Seen and nothing else.
	Causal bool
	// A Mutation makes the value, of the counter, set or map that the key holds. With StrictType an empty
	// value that a plain put has stored is of the wrong type, and does not count as none.
	Mutation   *crdt.Mutation
	StrictType bool
	// Reports says that the caller is given the value that the Mutation has made.
	Reports bool
	// Step is nil but for an Update of the Redis protocol.
	Step *Step

	above vclock.Dot // it must be stamped above this

	// Of a plain write.
	sent  replica.Record // once it is stamped
	tried bool           // owners may have it already
	// inquires says that its last attempt has failed, and that it may have been read or built on all the same.
	inquires bool
	// metBallot says that a ballot stood against sent, and outbids how often the write was made again for that.
	metBallot bool
	outbids   int
	// usage is what the owners have told of sent. tracing is what has replaced it, while they are asked again.
	usage   *usage
	tracing vclock.Set
	// heard are the owners, by UID, that have answered an earlier attempt in the epoch heardIn. The
	// write is stamped above all that they held then, or concurrent with it. What supersedes it there now
	// has come since the call began, and needs no order with it (rule: superseded).
	heard   []uint64
	heardIn uint64

	// Of a causal write.
	sole  bool           // a value that Seen does not cover is a Conflict
	base  replica.Record // what was read for a Mutation
	from  string         // the address of the node that forwarded it, or ""
	stuck func()         // if not nil it is called when the owner that has the write hangs
}

func (w *Write) failure() Failure {
	return Failure{Op: w.Op, Key: w.Key, Level: w.Level, Unknown: w.tried, sloppy: w.Sloppy}
}

// Put carries out a put or a delete and gives its version.
func (c *Coordinator) Put(ctx context.Context, w *Write) (vclock.Version, error) {
	c.count(w)
	return c.put(ctx, w)
}

func (c *Coordinator) count(w *Write) {
	if w.Op == OpPut {
		c.Counts.Puts.Add(1)
	} else {
		c.Counts.Deletes.Add(1)
	}
}

func (c *Coordinator) put(ctx context.Context, w *Write) (version vclock.Version, err error) {
	s := session.Of(ctx)
	if w.Level = c.levelIn(s, w.Key, w.Level); s != nil && defences.SessionFloor {
		w.above = s.Max(w.Key)
	}
	switch path := c.pathOf(w); {
	case path == ballotPath:
		version, err = c.putStrong(ctx, *w)
	case path == causalPath:
		version, err = c.putCausal(ctx, *w)
	case !w.tried && c.mustWriteElsewhere():
		var out result
		out, err = c.handOver(ctx, *w)
		version = out.version
	default:
		version, err = c.putPlain(ctx, w)
	}
	if err != nil {
		if !declined(err) {
			c.Counts.FailedWrites.Add(1)
		}
		return vclock.Version{}, err
	}
	s.Note(w.Key, version)
	return version, nil
}

// putPlain sends a plain write until it is acknowledged under one dot.
func (c *Coordinator) putPlain(ctx context.Context, w *Write) (none vclock.Version, err error) {
	f := w.failure()
	v, deadline, err := c.begin(ctx)
	if w.tried && errs.Is(err, errs.NotReady) { // it began in a batch
		v, err = c.cluster.Finishing()
	}
	var room targetRoom
	for attempt := 0; attempt < MaxAttempts+2*len(w.heard); attempt++ {
		if err != nil {
			return none, f.Because(err)
		}
		if w.inquires {
			version, done, err := c.findFate(ctx, w, &f, deadline)
			if done {
				return version, err
			}
		}
		targets, need, failed := choose(v, v.Partition(bytesOf(w.Key)), &f, room[:0])
		if failed != nil {
			return none, failed
		}
		var heard uint64
		if w.heardIn == v.Number {
			heard = among(targets, w.heard)
		}
		if err := c.stampPlain(ctx, w, standingOf(heedsBallots(&f, targets), need.Met(heard)), deadline); err != nil {
			return none, f.Because(err)
		}
		call := c.writes.Get()
		if call == nil {
			return none, f.Because(errTooManyWrites)
		}
		tracing := len(w.tracing.Siblings) > 0
		call.earlier = w.usage
		if store.StandingOf(w.sent.Dot) == store.Final {
			heard = math.MaxUint64
		}
		if !tracing {
			call.heard = heard
		}
		switch out := call.send(ctx, v, &replica.Request{Key: bytesOf(w.Key), Record: w.sent}, targets, need, &f, deadline); {
		case out.Verdict == replica.Done:
			return PlainVersion(w.sent.Dot), nil
		case tracing && (out.outbid || out.Verdict == replica.Restamp):
			version, done, failed := c.afterTracing(ctx, w, &out, v.Number, &f, deadline)
			if done {
				return version, failed
			}
			v, err = c.cluster.Finishing()
		case out.outbid, out.Verdict == replica.Restamp && c.hasBallotAbove(w, &f, targets):
			w.inquire(out.usage, true)
			v, err = c.cluster.Finishing()
		case out.inOrder:
			w.keepDot(out.usage, out.heard, v.Number)
			v, err = c.cluster.Finishing()
		case out.inDoubt:
			w.inquire(out.usage, false)
			v, err = c.cluster.Finishing()
		case out.Verdict == replica.Restamp:
			c.restamp(w, out.newer, out.heard, v.Number)
			v, err = c.cluster.Finishing()
		case out.epoch > v.Number:
			v, err = c.catchUp(ctx, out.epoch, deadline)
		default:
			return none, f.Because(WaitError(ctx, out.Verdict))
		}
	}
	return none, f.Because(fmt.Errorf("%w: it met a newer epoch %d times in a row", errs.Timeout, MaxAttempts))
}

// hasBallotAbove reports whether this node has promised a ballot above a write that is ordered with strong
// calls. Its own answer to the write may be from before that ballot, which may have been built on the write.
func (c *Coordinator) hasBallotAbove(w *Write, f *Failure, targets []cluster.Target) bool {
	return heedsBallots(f, targets) && c.store.Ballots.Contests(ring.Token(w.Key), w.sent.Dot)
}

// declined reports whether a write has ended because its condition does not hold, which is no failure.
func declined(err error) bool {
	conflict, ok := err.(*Conflict)
	return ok && !conflict.Unknown || err == errs.NotFound
}

// PlainVersion is the version of a plain write, which has seen all that is stamped below it.
func PlainVersion(d vclock.Dot) vclock.Version { return vclock.Version{Past: vclock.History{Floor: d}} }

// standingOf is that of a write which is stamped now. heardEnough says that as many owners as its level needs
// have told what it must be above.
func standingOf(atMajority, heardEnough bool) store.Standing {
	switch {
	case !atMajority:
		return store.Low
	case heardEnough:
		return store.Final
	}
	return store.Tentative
}

// stampPlain gives a plain write its dot, unless it has one (rule: one-dot).
func (c *Coordinator) stampPlain(ctx context.Context, w *Write, standing store.Standing, deadline time.Time) error {
	if w.sent.Found() {
		return nil
	}
	stamp, err := c.stamp(ctx, w.above.Stamp, deadline)
	if err == nil {
		dot := vclock.Dot{Stamp: stamp, Actor: c.store.Self.PlainActor(standing)}
		w.sent = replica.Record{Dot: dot, Tombstone: w.Op == OpDelete, Deadline: c.expiry(&w.Options), Value: w.Value}
	}
	return err
}

// restamp has the next attempt go above the newest write that the owners in heard hold in an epoch.
// One of them is new each time, so a write is not overtaken for ever (rule: superseded).
func (c *Coordinator) restamp(w *Write, newer vclock.Dot, heard []uint64, epoch uint64) {
	c.Counts.Restamps.Add(1)
	w.noteHeard(heard, epoch)
	w.above, w.sent, w.usage, w.tracing, w.metBallot = newer, replica.Record{}, nil, vclock.Set{}, false
}

// inquire has the next attempt begin by finding out what has become of the write.
func (w *Write) inquire(told *usage, metBallot bool) {
	w.inquires, w.usage, w.metBallot = true, told, w.metBallot || metBallot
}

// keepDot has the next attempt go under the same dot, since what the owners in heard hold is concurrent.
func (w *Write) keepDot(told *usage, heard []uint64, epoch uint64) {
	w.noteHeard(heard, epoch)
	w.usage = told
}

func (w *Write) noteHeard(heard []uint64, epoch uint64) {
	if w.heardIn != epoch {
		w.heard, w.heardIn = nil, epoch
	}
	for _, uid := range heard {
		if !slices.Contains(w.heard, uid) {
			w.heard = append(w.heard, uid)
		}
	}
}

// stamp issues a stamp, unless other nodes would refuse it or the deadline has passed. The time is
// read last: the process may stand still anywhere before (rule: not-late).
func (c *Coordinator) stamp(ctx context.Context, above uint64, deadline time.Time) (uint64, error) {
	if err := c.cluster.CheckStamps(); err != nil {
		return 0, err
	}
	stamp, err := c.store.Clock.Next(ctx, above, deadline)
	if err == nil && run.Since(deadline) > 0 && defences.Expiry {
		return 0, errs.Timeout
	}
	return stamp, err
}

// expiry is the deadline of a value that is stamped now. It reads the clock only if it must.
func (c *Coordinator) expiry(o *Options) int64 {
	if o.TTL == 0 {
		return o.Expires
	}
	return o.Deadline(c.cluster.AgreedTime())
}
