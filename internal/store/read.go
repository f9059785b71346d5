package store

import (
	"bytes"
	"cmp"
	"iter"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/invariants"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// MaxReaders bounds the goroutines that read the disk for this node's own callers. Each
// may take a thread while the disk does not answer.
const MaxReaders = 4096

// A Copy is what this node holds of a key.
type Copy struct {
	replica.Record
	// Horizon is that of the key's partition before the read. If there is no record,
	// everything written up to it was deleted.
	Horizon vclock.Dot
	// Doubts are why the answer is not firm, which means that a Paxos ballot may still contest it.
	paxos.Doubts
}

// NotFirm reports whether a read at a majority must not take the copy as it is: it may be a value that
// has lost, or a write that a ballot is about to replace with an older one.
func (c *Copy) NotFirm() bool { return c.OpenTo(&replica.Request{}) }

// OpenTo reports whether the copy is not as firm as a read asks for.
func (c *Copy) OpenTo(q *replica.Request) bool {
	if q.Firm {
		return c.Any()
	}
	if (c.Contested && defences.ContestedReads) || (c.Missed && !q.Repair) {
		return true
	}
	// The remaining doubts matter only for a value that a ballot has proposed, since that may have lost.
	return (c.Contested || c.Swept) && paxos.Proposed(&c.Record)
}

// Peek calls use with the copy of a key if memory alone can tell it, and reports whether it did. It never
// blocks, and nor must use. The value is the engine's own memory, which may be unmapped once use returns.
func (s *Store) Peek(key []byte, use func(Copy)) (used bool) {
	token := lsm.Token(key)
	// These three are taken before the record, so that a drop, a sweep or a purge during the read shows.
	moves := s.Moves.state.Load()
	drops := s.Ballots.Drops()
	horizon := s.Horizons.horizonForToken(token)
	check := s.beginReadCheck(token)
	s.tree.VisitMemory(token, key, func(rec lsm.Record, found bool) {
		if s.Moves.checkRead(moves, token, token) != nil {
			return
		}
		c := Copy{Horizon: HorizonDot(horizon)}
		if found {
			c.Record = Record(rec)
		}
		c.Doubts = s.Ballots.Doubts(drops, token, key, &c.Record, c.Horizon.Stamp, run.Now)
		if invariants.Enabled {
			check.verify(&c)
		}
		use(c)
		used = true
	})
	return used
}

// Prefetch makes reads and writes of the tokens cheaper that follow within microseconds.
func (s *Store) Prefetch(tokens ...uint64) { s.tree.Prefetch(tokens...) }

// Lazy reports whether writes are confirmed before they are synced.
func (s *Store) Lazy() bool { return s.Damage.asyncSync }

// Read reads the copy of a key, from the disk if need be. The value is the caller's.
func (s *Store) Read(key []byte) (c Copy, err error) {
	err = s.visit(key, c.cloneFrom)
	return c, err
}

// cloneFrom makes c a copy of lent that has its own value.
func (c *Copy) cloneFrom(borrowed Copy) {
	*c = borrowed
	c.Value = bytes.Clone(borrowed.Value)
}

// visit is Peek that goes to the disk if need be. It calls use unless it fails.
func (s *Store) visit(key []byte, use func(Copy)) error {
	token := lsm.Token(key)
	moves := s.Moves.state.Load() // The order is that of Peek.
	drops := s.Ballots.Drops()
	horizon := s.Horizons.horizonForToken(token)
	check := s.beginReadCheck(token)
	var moved error
	err := s.tree.Visit(token, key, func(rec lsm.Record, found bool) {
		moved = s.Moves.checkRead(moves, token, token)
		if moved != nil {
			return
		}
		c := Copy{Horizon: HorizonDot(horizon)}
		if found {
			c.Record = Record(rec)
		}
		c.Doubts = s.Ballots.Doubts(drops, token, key, &c.Record, c.Horizon.Stamp, run.Now)
		if invariants.Enabled {
			check.verify(&c)
		}
		use(c)
	})
	if err != nil {
		return cmp.Or(s.Moves.checkRead(moves, token, token), errs.FromEngine(err))
	}
	return moved
}

// VisitForCall is Peek that goes to the disk if need be, for a caller who waits until the deadline. It calls use unless
// it fails. While the disk is swamped it waits for its turn, and fails with Overloaded if that comes too late.
func (s *Store) VisitForCall(key []byte, deadline time.Time, use func(Copy)) error {
	turn, inTime := s.readQueue.Enter(run.Now(), deadline)
	if !inTime {
		return errs.Overloaded
	}
	defer s.readQueue.Leave(turn)
	return s.visit(key, use)
}

// ReadForCall is VisitForCall whose value is the caller's.
func (s *Store) ReadForCall(key []byte, deadline time.Time) (c Copy, err error) {
	err = s.VisitForCall(key, deadline, c.cloneFrom)
	return c, err
}

// ReadsQuickly reports whether ReadForCall can be expected to return soon.
func (s *Store) ReadsQuickly(now time.Time) bool { return s.readQueue.IsQuick(now) }

// ReadWhole gives the record of a key that ScanAbove has found, with the siblings that this may have left out.
func (s *Store) ReadWhole(found lsm.Record) (lsm.Record, error) {
	whole, exists, err := s.tree.ReadToken(found.Token, found.Key)
	if !exists {
		return found, err
	}
	whole.Token = found.Token
	whole.Key = found.Key
	return whole, err
}

// BeginScan must precede a scan whose result counts as an owner's answer. The function that it
// returns must follow, and fails if the node did not hold all of the tokens all the time.
func (s *Store) BeginScan(lo, hi uint64) (end func() error) {
	moves := s.Moves.state.Load()
	return func() error { return s.Moves.checkRead(moves, lo, hi) }
}

// Go runs reads on a goroutine of their own, so that the caller can give up on a disk
// that hangs. It reports false if MaxReaders are at work.
func (s *Store) Go(read func()) bool { return s.readers.Run(read) }

// GoForPeer is Go for the reads of other nodes, of which run.MaxWorkers may be at work. On the node's own
// workers they would keep writes from a disk that they have swamped.
func (s *Store) GoForPeer(read func()) bool { return s.peerReaders.Run(read) }

// hasRecordInMemory reports whether memory shows that rec, or a newer record, is stored, and no ballot may undo that.
// newer is the dot of that record.
func (s *Store) hasRecordInMemory(rec *lsm.Record) (held bool, newer vclock.Dot) {
	s.Peek(rec.Key, func(c Copy) { held, newer = c.coversRecord(Record(*rec)) })
	return held, newer
}

// coversRecord is Store.holds for a copy that has been read.
func (c *Copy) coversRecord(r replica.Record) (held bool, newer vclock.Dot) {
	neitherCausal := !c.Causal && !r.Causal
	overwritten := neitherCausal && r.Dot.Less(c.Dot) && !c.Dot.Strong()
	if overwritten {
		newer = c.Dot
	}
	uncontested := c.Found() && !c.Contested && !c.Missed
	return uncontested && (overwritten || c.Same(r)), newer
}

// isAllowedOnFullDisk reports whether a full volume takes a record of a ballot, so that reads and deletes go on.
func isAllowedOnFullDisk(r *lsm.Record) bool {
	set, err := Record(*r).Set()
	ofBallot := err == nil && r.Max.Strong()
	return ofBallot && paxos.AddsNothing(set) && defences.VitalBallots
}

// A Reader is the part of the engine that changes nothing. See lsm.Tree for its methods.
type Reader interface {
	Scan(lo, hi uint64) iter.Seq2[lsm.Record, error]
	ScanAbove(lo, hi uint64, horizon vclock.Dot) iter.Seq2[lsm.Record, error]
	Salvage(lo, hi uint64) iter.Seq2[lsm.Record, error]
	SalvageAbove(lo, hi uint64, horizon vclock.Dot) iter.Seq2[lsm.Record, error]
	Export(want lsm.Blocks, limit int, use func(lsm.Blocks, iter.Seq2[lsm.Record, error]) error) error
	Latest(token uint64, visit func(lsm.Record))
	Overwritten(token uint64, d vclock.Dot) bool
	Refuses() bool
	Full() error
	Spare() bool
	Expired() int64
	EstimatedKeys() int64
	Metrics() lsm.Metrics
}

// Engine is for scans and figures.
func (s *Store) Engine() Reader { return s.tree }
