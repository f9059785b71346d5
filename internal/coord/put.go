package coord

import (
	"context"
	"time"

	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/coord/session"
	"example.com/kvstore/replica"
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

	plainWrite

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

// declined reports whether a write has ended because its condition does not hold, which is no failure.
func declined(err error) bool {
	conflict, ok := err.(*Conflict)
	return ok && !conflict.Unknown || err == errs.NotFound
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
