package store

import (
	"bytes"
	"context"
	"errors"
	"slices"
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

// An Origin says on whose behalf records are written.
type Origin uint8

const (
	// Background is for hints and repair, which yield to the other two.
	Background Origin = iota
	// Local is a client's write that this node coordinates. It has seen the stamps.
	Local
	// Remote is a client's write that another node coordinates.
	Remote
)

// A Write is one or more records on their way into the log, as one group. It may be
// used again after Done, and then allocates nothing.
type Write struct {
	// Records are not needed after Take has returned.
	Records []replica.KeyRecord
	// Epoch is the one in which they were sent.
	Epoch  uint64
	Origin Origin
	Source replica.Source
	// Began is when a client's write came, if the caller has just read the clock; else zero.
	Began time.Time
	// Valid, if not nil, reports whether what a record of partition p was made from still
	// holds. If not, the answer is Behind. It must not block.
	Valid func(p int) bool
	// CanReread lets Take return Reread for a single record, instead of answering Behind.
	CanReread bool
	// CanWait lets Take return Held.
	CanWait bool
	// Owed says that a round waits for these records of the background: see lsm.Record.
	Owed bool
	// Done is called once, when every record is synced or refused, with the error that
	// befell all of them, if any. It must not block.
	Done func(error)

	// Answers has the outcome of each record when Done is called.
	Answers []replica.ManyAnswer
	// Stored is how many records the log has synced.
	Stored int
	// InGroup says that Done runs on the log's goroutine, and that Config.GroupDone follows.
	InGroup bool
	// Free is closed when the ballot for which Take has returned Held has had its turn.
	Free <-chan struct{}

	store     *Store
	batch     []lsm.Record     // the records that were accepted
	accepted  []acceptedRecord // one for each record in batch
	checksums checksumDelta    // what batch adds to the sums

	logged func(error) // w.finish, bound once so that a write allocates nothing
}

// acceptedRecord is what finish must know of a record. The caller's memory may be gone when the log answers.
type acceptedRecord struct {
	index   int        // in Records
	traced  bool       // see Store.tracksHistoryOf
	parent  vclock.Dot // see paxos.BaseOf
	carried vclock.Dot // see paxos.CarriedBy
}

// accept adds the engine's form of Records[i] to the batch.
func (w *Write) accept(i int, rec lsm.Record, traced bool) {
	n := acceptedRecord{index: i, traced: traced}
	if traced && rec.Max.Strong() {
		n.parent = paxos.BaseOf(&w.Records[i].Record)
	}
	if rec.Kind == lsm.Causal && !rec.Max.Strong() {
		n.carried = paxos.CarriedBy(&w.Records[i].Record)
	}
	// An owner that objects to a write vouches that the record has never been the newest here. So the
	// engine must find the newer record itself; the upper bound of a table's dots would not prove that.
	rec.Exact = traced && defences.ExactNewer
	w.batch = append(w.batch, rec)
	w.accepted = append(w.accepted, n)
}

// A Verdict says how Take ended.
type Verdict uint8

const (
	// Handled means that Done was or will be called.
	Handled Verdict = iota
	// Shut means that an epoch is being agreed or entered. Nothing was done; see AwaitOpen.
	Shut
	// Reread means that the record is so old that it may have been deleted and purged here. Nothing
	// was done; the other owners must vouch for it (rule: refuse-closed).
	Reread
	// Held means that a Paxos ballot holds the key, and that the write would overtake it. Nothing was
	// done; see Write.Free.
	Held
)

// Take gives the log those records of w that no rule is against. It never blocks.
func (s *Store) Take(w *Write) Verdict {
	switch status := s.Accepts(); status {
	case replica.OK:
	case replica.NotReady:
		return Shut
	default:
		w.End(status)
		return Handled
	}
	w.reset()
	turn := s.barrier.Enter()
	defer s.barrier.Leave(turn)
	if s.entering.Load() {
		return Shut
	}
	place := s.Place()
	w.checksums.generation = s.Moment(place.Number)
	for i := range w.Records {
		rec, status := s.validateRecord(place, w, &w.Records[i])
		w.Answers[i].Status = status
		if status != replica.OK {
			continue
		}
		freshPlainWrite := w.Source == replica.Fresh && !rec.Max.Strong()
		if w.CanWait && freshPlainWrite {
			w.Free = s.Ballots.Leased(rec.Token, rec.Key, run.Now)
			if w.Free != nil {
				return Held
			}
		}
		if w.Source == replica.WrittenBack && len(w.Records) == 1 {
			answered := s.answerIfStored(w, &rec)
			if answered {
				return Handled
			}
		}
		switch j := s.Horizons.classifyWrite(place.Ring.Partition(rec.Token), &rec, w.Source); {
		case j == replica.Take:
			s.checkNoOpProposals(w.Epoch, &w.Records[i])
			if invariants.Enabled {
				s.checkSubmitted(w, &rec)
			}
			w.accept(i, rec, s.tracksHistoryOf(w, &rec))
			w.checksums.addRecord(place, &w.Records[i], &rec)
		case j == replica.Reread && w.CanReread && len(w.Records) == 1:
			return Reread
		case j != replica.Ignore:
			w.Answers[i].Status = replica.Behind
		}
	}
	s.submit(w)
	return Handled
}

// tracksHistoryOf reports whether this node may be asked if a record has been its newest (rule: plain-once). That
// goes for plain writes and those of ballots, however they arrive, while their call may be under way.
func (s *Store) tracksHistoryOf(w *Write, rec *lsm.Record) bool {
	if rec.Kind == lsm.Causal && !rec.Max.Strong() {
		return false
	}
	return w.Origin != Background || !s.callIsOver(rec.Max)
}

// callIsOver reports whether the call that has made a write has ended, by every clock.
func (s *Store) callIsOver(d vclock.Dot) bool {
	return d.Stamp < s.Clock.In(-s.life.MaxRequest-2*s.life.MaxClockOffset)
}

// TakeAndWait is Take for background work that can give up. It returns when the records
// are synced, and fails if one was refused.
func (s *Store) TakeAndWait(w *Write) error {
	synced := make(chan error, 1)
	w.Done = func(err error) { synced <- err }
	if s.Take(w) != Handled {
		return errs.Stale
	}
	err := <-synced
	for i := 0; err == nil && i < len(w.Answers); i++ {
		err = errs.FromStatus(w.Answers[i].Status)
	}
	return err
}

// Accepts says whether this node takes data now: OK, NotReady while the fence is up, or
// NoSpace. After OK the node counts as having data.
func (s *Store) Accepts() replica.Status {
	s.Clock.Use()
	lazyNotRecorded := s.Damage.asyncSync && s.Keys.deferred.Load() != nil
	if lazyNotRecorded && !s.Place().Alone() {
		// Unsynced writes must not be acknowledged before keyAsyncSync is on disk, or the start after a
		// crash would not know that it may have lost them.
		return replica.NoSpace
	}
	admitted := s.JoinFence.admitWrite()
	if !admitted {
		return replica.NotReady
	}
	return replica.OK
}

// AwaitOpen waits until the reason why Take returned Shut has passed.
func (s *Store) AwaitOpen(ctx context.Context, deadline time.Time) error {
	if err := s.JoinFence.Await(ctx, deadline); err != nil || !s.entering.Load() {
		return err
	}
	if err := s.changing.LockBefore(ctx, deadline); err != nil {
		return err
	}
	s.changing.Unlock()
	return nil
}

// validateRecord applies the rules that do not depend on the closed timestamp.
func (s *Store) validateRecord(place *Place, w *Write, r *replica.KeyRecord) (lsm.Record, replica.Status) {
	rec, err := engineRecord(r)
	p := place.Ring.Partition(rec.Token)
	status := place.Admit(w.Epoch, p)
	if err != nil || len(r.Value) > MaxRecordBytes {
		return rec, replica.Invalid
	}
	if status != replica.OK {
		return rec, status
	}
	if w.Origin != Local {
		// This node's later stamps must lie above all that it stores.
		if err := s.Clock.ObserveRecord(&r.Record); err != nil {
			return rec, replica.ClockSkew
		}
	}
	fresh := w.Source == replica.Fresh
	switch {
	case w.Source != replica.Exchanged && s.Damage.refusesWrites(p):
		// The replacement of a lost directory takes only what its heal brings.
		return rec, replica.NotReady
	case s.Moves.Leftover().Has(p), s.Loading.Pending() != nil:
		// The partition has yet to be dropped (rule: drop-first) or loaded (rule: load-first).
		return rec, replica.NotReady
	case fresh && s.Ballots.Waits(rec.Token, rec.Max.Stamp):
		return rec, replica.NotReady
	case fresh && rec.Max.Strong() && s.Damage.Incomplete().Has(p):
		// An owner that has lost data may have lost Paxos promises too, so it must not vote.
		return rec, replica.Damaged
	case w.Valid != nil && !w.Valid(p):
		return rec, replica.Behind
	}
	return rec, replica.OK
}

// answerIfStored answers a write-back whose record is already stored, or on its way to the disk, and
// reports whether it has. A read asks too few owners to know that, so such write-backs are common.
func (s *Store) answerIfStored(w *Write, rec *lsm.Record) bool {
	if s.Damage.Incomplete() != nil {
		return false
	}
	token := rec.Token
	dot := rec.Max
	if w.Origin == Remote {
		if held, newer := s.hasRecordInMemory(rec); held {
			w.Answers[0].Dot = s.Ballots.supersedingDot(token, dot, newer)
			w.Done(nil)
			return true
		}
	}
	return s.Throttle.Follow(rec, func(newer vclock.Dot, err error) {
		w.Answers[0].Status = errs.Status(err)
		if err == nil {
			w.Answers[0] = s.readRepairAnswer(token, dot, newer)
		}
		w.Done(errs.FromEngine(err))
	})
}

// ConfirmFromDisk answers a single write-back whose record is already stored, and reports whether it has. Unlike
// Take it waits for the disk, and needs no room there.
func (s *Store) ConfirmFromDisk(w *Write) bool {
	c, err := s.Read(w.Records[0].Key)
	// The rules are checked after the read, so the record was here before any epoch that they would refuse it for.
	if err != nil || s.Accepts() != replica.OK || s.entering.Load() || s.Damage.Incomplete() != nil {
		return false
	}
	rec, status := s.validateRecord(s.Place(), w, &w.Records[0])
	held, newer := c.coversRecord(Record(rec))
	if status != replica.OK || !held {
		return false
	}
	w.reset()
	w.Answers[0].Dot = s.Ballots.supersedingDot(rec.Token, rec.Max, newer)
	w.Done(nil)
	return true
}

// readRepairAnswer is the answer to a write-back with the dot d that is stored. newer is as in lsm.Record.
func (s *Store) readRepairAnswer(token uint64, d, newer vclock.Dot) replica.ManyAnswer {
	if s.ballotMaySupersede(token, d, newer) {
		return replica.ManyAnswer{Status: replica.Superseded}
	}
	if !d.Strong() && s.Ballots.MayHaveMissed(token, &replica.Record{Dot: d}, s.Horizons.horizonForToken(token)) {
		return BlanketObjection(d)
	}
	return replica.ManyAnswer{Dot: s.Ballots.supersedingDot(token, d, newer)}
}

// BlanketObjection is the answer to a write-back with the dot d against which only a blanket promise stands. It names that very
// dot, by which a read at a local level knows that it may go on.
func BlanketObjection(d vclock.Dot) replica.ManyAnswer {
	return replica.ManyAnswer{Status: replica.Superseded, Dot: d}
}

// ballotMaySupersede reports whether a ballot that has not seen a write-back may take its place with an older
// value. The reader must then not count this copy (rule: firm). newer is as in lsm.Record.
func (s *Store) ballotMaySupersede(token uint64, d, newer vclock.Dot) bool {
	if d.Strong() {
		return false
	}
	ballotInTheWay := newer.Strong() || s.Ballots.Contests(token, d)
	return ballotInTheWay && defences.ContestedReads
}

// submit hands the accepted records to the log. w may be in use again when it returns.
func (s *Store) submit(w *Write) {
	if len(w.batch) == 0 {
		w.Done(nil)
		return
	}
	w.store = s
	if w.logged == nil {
		w.logged = w.finish
	}
	if w.Origin != Background {
		if w.Began.IsZero() {
			w.Began = run.Now()
		}
		s.Throttle.Began(w.Began, w.batch)
	} else if w.Owed {
		for i := range w.batch {
			w.batch[i].Owed = true
		}
	} else if s.tree.Refuses() {
		s.refuseValues(w)
	}
	if s.mayAckImmediately(w) {
		if tried, err := s.tree.TryApply(w.batch); tried {
			w.finish(err)
			return
		}
	}
	w.InGroup = true
	s.tree.Submit(w.batch, w.logged)
}

// refuseValues takes the values out of a batch and answers them with NoSpace. A full engine would refuse the
// whole batch, with the deletes that make room. A batch without deletes is left to it, as its error says more.
func (s *Store) refuseValues(w *Write) {
	isAllowed := func(rec lsm.Record) bool { return s.tree.AcceptsWhenFull(&rec) }
	if !slices.ContainsFunc(w.batch, isAllowed) {
		return
	}
	place := s.Place()
	batch := w.batch
	accepted := w.accepted
	w.batch = nil
	w.accepted = nil
	w.checksums.terms = nil
	for i, n := range accepted {
		if !isAllowed(batch[i]) {
			w.Answers[n.index].Status = replica.NoSpace
			continue
		}
		w.batch = append(w.batch, batch[i])
		w.accepted = append(w.accepted, n)
		w.checksums.addRecord(place, &w.Records[n.index], &batch[i])
	}
}

// mayAckImmediately reports whether a write may be confirmed without waiting for the log's goroutine.
// Only a lazy SyncPolicy allows that, and only for the writes of clients.
func (s *Store) mayAckImmediately(w *Write) bool {
	if !s.Damage.asyncSync {
		return false
	}
	if w.Origin == Remote {
		return s.walRecentlyActive(w.Began)
	}
	return w.Origin == Local
}

// walActiveWindow is how long after a write has passed a lazy log others are confirmed without
// waiting for it. A node whose disk hangs then stops confirming.
const walActiveWindow = 20 * time.Millisecond

// walRecentlyActive reports whether the log was seen at work shortly before t.
func (s *Store) walRecentlyActive(t time.Time) bool {
	return time.Duration(t.UnixNano()-s.walActiveAt.Load()).Abs() < walActiveWindow
}

// finish takes the log's answer, and gives each record its own. The records are visible by now, so this
// is where the owner votes on them (rule: vote-when-visible).
func (w *Write) finish(err error) {
	client := w.Origin != Background
	if client {
		w.store.Ballots.PrefetchVote(w.batch[0].Token, w.batch[0].Max)
		w.store.Throttle.Ended(w.Began, w.batch, err)
	}
	if err != nil {
		w.InGroup = false // The log may refuse a write on any goroutine.
		w.store.noteNoSpace(err)
	}
	if w.InGroup && client && w.store.Damage.asyncSync {
		w.store.walActiveAt.Store(w.Began.UnixNano())
	}
	if invariants.Enabled {
		w.checkLogged(err)
	}
	if err == nil {
		w.store.Sums.add(&w.checksums)
	}
	for i, n := range w.accepted {
		rec := &w.batch[i]
		a := &w.Answers[n.index]
		a.Status = errs.Status(err)
		if err != nil {
			continue
		}
		w.Stored++
		isNewest := rec.Newer.IsZero()
		if isNewest {
			w.store.Ballots.NoteBase(rec.Token, n.parent)
		}
		if client && w.Source == replica.Fresh {
			a.Dot = w.store.Ballots.vote(rec)
		}
		if !a.Dot.IsZero() {
			a.Status = replica.Superseded // rules: superseded, vote-when-visible
		}
		if client && w.Source == replica.WrittenBack {
			*a = w.store.readRepairAnswer(rec.Token, rec.Max, rec.Newer)
		}
		if w.Source != replica.Fresh && n.traced && isNewest {
			w.store.Ballots.NoteCopy(rec.Token, rec.Max)
		}
		if !n.carried.IsZero() && !w.store.callIsOver(n.carried) {
			w.store.Ballots.NoteCopy(rec.Token, n.carried)
		}
		if invariants.Enabled {
			w.store.checkStored(w, rec, n, a.Dot)
		}
	}
	clear(w.batch)
	w.store = nil
	w.Began = time.Time{}
	w.Done(errs.FromEngine(err))
}

// noSpaceWindow is for how long a write that the file system has refused counts for LacksSpace.
const noSpaceWindow = 10 * time.Second

func (s *Store) noteNoSpace(err error) {
	if errors.Is(err, lsm.ErrNoSpace) && !s.tree.Refuses() {
		s.noSpaceAt.Store(new(run.Now()))
	}
}

// LacksSpace reports whether the file system has just refused a write although it shows free bytes. It does so
// without inodes, beyond a quota, or when the tables of a fill do not fit and are deleted again.
func (s *Store) LacksSpace() bool {
	at := s.noSpaceAt.Load()
	return at != nil && run.Since(*at) < noSpaceWindow
}

// End ends a write that Take has not handled, with one status for all its records.
func (w *Write) End(status replica.Status) {
	w.reset()
	for i := range w.Answers {
		w.Answers[i].Status = status
	}
	w.Done(errs.FromStatus(status))
}

// Detach copies keys and values, so that w outlives the memory of its caller, and gives their size.
func (w *Write) Detach() (size int) {
	for i := range w.Records {
		r := &w.Records[i]
		r.Key, r.Value = bytes.Clone(r.Key), bytes.Clone(r.Value)
		size += len(r.Key) + len(r.Value)
	}
	return size
}

func (w *Write) reset() {
	w.Answers = slices.Grow(w.Answers[:0], len(w.Records))[:len(w.Records)]
	clear(w.Answers)
	w.batch, w.accepted = slices.Grow(w.batch[:0], len(w.Records)), slices.Grow(w.accepted[:0], len(w.Records))
	w.Stored = 0
	w.InGroup = false
	w.checksums.terms = w.checksums.terms[:0]
}
