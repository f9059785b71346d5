package coord

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/coord/owner"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/internal/room"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
)

// A readCall is one read at a set of owners in one epoch. It asks as many as the level needs,
// and then one more for each that fails or keeps it waiting.
type readCall struct {
	call
	op           replica.Op
	key          []byte          // of a string, so it never changes
	requestFlags replica.Request // its flags say how firm the answers must be
	moving       bool            // the partition is moving
	sentEpoch    uint64          // the epoch
	until        time.Time       // the deadline of the requests
	// excluded are owners, by UID, that the next read takes for failed without asking them.
	excluded []uint64
	// prepare makes the next read the first phase of a ballot.
	prepare  *paxos.Prepare
	prepared paxos.Prepare // memory for prepare
	// self is the index of this node among the targets of a prepare, and notePromise is noteLocalPromise, bound once.
	self        int
	notePromise owner.Answer
	// asksAll has the next read ask all targets at once.
	asksAll bool
	// optional says that the caller can do without the next read, which therefore waits for no owner that stands still.
	optional bool

	// Guarded by mu.
	caller         context.Context // while it waits: its room.Claim counts the values
	neededMemory   int             // see readResult
	state          replica.Read
	start, hedgeAt time.Time
	first          int    // targets[:first] are asked at the start
	asked          int    // targets[:asked] were asked
	epoch          uint64 // the newest that a refusal named
	horizon        uint64 // the highest that an old owner told
	contested      uint64 // a bit for each target whose answer is not firm
	promised       uint64 // the highest promise that stands against the prepare
	answers        []Answer
	records        []replica.Record // by target; the memory of their values is used again
}

// A readResult is how a readCall stood when the coordinator stopped waiting.
type readResult struct {
	replica.Verdict
	Found
	start            time.Time
	holders          uint64 // a bit for each target that is known to hold the record
	contested        uint64 // and for each whose answer is not firm
	promised         uint64 // the highest that stands against a prepare
	agreed           bool   // all answers were the same
	possiblyPurged   bool   // see replica.Read.Disputed
	spansRound       bool   // see replica.Read.SpansRound
	digestMismatch   bool   // digests differed, so the record is not known
	allDamaged       bool   // every copy is
	behindHorizon    bool   // the record lies behind an old owner's horizon
	ownerReconnected bool   // see call.returned
	epoch            uint64
	// needsBallot says that the record is not chosen, so that the read will end with a ballot.
	needsBallot bool
	// repairRefused says that this ballot has to find the record where it is, since its write-back was refused.
	repairRefused bool
	// repairResponders are the owners, by UID, that have answered a write-back which was overwritten.
	repairResponders []uint64
	// neededMemory is the size of a value for which the caller had no room. All else is then zero.
	neededMemory int
}

func (c *Coordinator) newReadCall() *readCall {
	r := &readCall{call: call{coord: c, decided: make(chan struct{}, 1)}}
	r.notePromise = r.noteLocalPromise
	return r
}

// read asks the targets, which it may reorder, until enough have answered. Unless it succeeds
// it reports to f. Afterwards c must not be used.
func (c *readCall) read(ctx context.Context, v *cluster.View, targets []cluster.Target, need replica.Need, digests bool, f *Failure, start, deadline time.Time) readResult {
	defer c.release()
	c.coord.watchdog.wake()
	c.refs.Store(1)
	c.op = replica.OpRead
	hedgeAfter := cluster.HedgeAfter
	if c.prepare != nil {
		c.op = paxos.OpPrepare
		hedgeAfter = hedgePrepareAfter
	}
	if f.stranded {
		c.op = replica.OpReadStranded
	}
	c.key = bytesOf(f.Key)
	c.moving = v.Move != nil && v.Moving(v.Partition(c.key))
	c.sentEpoch = v.Number
	c.until = deadline
	c.requestFlags = replica.Request{Firm: f.Level == Strong || c.prepare != nil, Repair: f.Level.ignoresRangePromises()}

	first := len(targets)
	if !c.asksAll {
		first = planInitialTargets(targets, need, c.moving, start)
	}
	c.targets = append(c.targets[:0], targets...)
	c.encodeRequests(first, digests, f.Level == Strong, start)

	c.mu.Lock()
	c.resetLocked(need)
	c.caller = ctx
	c.first = first
	c.start = start
	c.hedgeAt = start.Add(hedgeAfter + cluster.LongestRoundTrip(targets[:first]))
	c.deadline = deadline
	c.waiting = true
	c.mu.Unlock()

	local := -1 // This node is asked last, so that the others work meanwhile.
	for range first {
		i := c.claimNextTarget()
		if i >= 0 && targets[i].Local() {
			local = i
		} else {
			c.askTarget(i)
		}
	}
	c.askTarget(local)

	c.awaitAndLock(ctx.Done())
	c.caller = nil
	defer c.dropLargeValues()
	if n := c.neededMemory; n > 0 {
		c.mu.Unlock()
		return readResult{neededMemory: n}
	}
	s := &c.state
	// If a spare has had its turn, then the silent owners are not merely waiting for theirs.
	if c.prepare != nil && c.asked > first && s.Verdict() == replica.Done {
		c.noteSilentLocked(run.Now())
	}
	isClear := s.Settle()
	out := readResult{
		Verdict:          s.Verdict(),
		start:            start,
		holders:          s.HolderSet(),
		contested:        c.contested,
		promised:         c.promised,
		agreed:           s.Agreed(),
		possiblyPurged:   s.Disputed() && defences.Disputed,
		spansRound:       s.SpansRound() && defences.SpannedRound,
		digestMismatch:   !isClear,
		allDamaged:       s.AllDamaged(),
		behindHorizon:    s.Joined().Dot.Stamp <= c.horizon,
		ownerReconnected: c.ownerReconnected,
		epoch:            c.epoch,
	}
	if out.Verdict == replica.Pending && !s.Possible() {
		out.Verdict = replica.Impossible
	}
	if out.Verdict != replica.Done {
		f.Received = s.Answered()
		f.Replicas = ReplicaErrors(targets[:c.asked], c.answers, start)
	}
	joined := s.Joined()
	horizon := s.Horizon()
	if !out.agreed && isClear && paxos.HasSeal(&joined) {
		joined = c.withoutReplacedLocked(joined, &out)
	}
	if joined.Found() {
		horizon = max(horizon, c.horizon)
	}
	c.mu.Unlock()
	if len(joined.Value) > maxRetainedValueBytes { // dropLargeValues gives this memory up, so the caller can have it.
		out.Found = Found{Record: joined, horizon: horizon}
	} else {
		out.Found = cloneFound(joined, horizon)
	}
	return out
}

// withoutReplacedLocked takes the seals from the join of the answers whose values one of the owners has replaced
// (rule: missed-seal). If there are any, no owner holds the result.
func (c *readCall) withoutReplacedLocked(joined replica.Record, out *readResult) replica.Record {
	for _, own := range c.records {
		left, dropped := paxos.WithoutReplaced(joined, own)
		if dropped {
			joined = left
			out.holders = 0
		}
	}
	return joined
}

// encodeRequests puts one request for each target into head, all of the same size. With digests only the
// first owner and the spares are asked for the whole record.
func (c *readCall) encodeRequests(first int, digests, firm bool, start time.Time) {
	q := replica.Request{Epoch: c.sentEpoch, Stamp: c.coord.store.Clock.At(start), Key: c.key, Firm: firm, Repair: c.requestFlags.Repair}
	c.head = c.head[:0]
	for i := range c.targets {
		q.To = c.targets[i].UID
		q.Digest = digests && i > 0 && i < first
		c.head = q.AppendRead(c.head)
		if c.prepare != nil {
			c.head = c.prepare.Append(c.head)
		}
	}
}

// resetLocked forgets the answers of the call's last use, and keeps their memory.
func (c *readCall) resetLocked(need replica.Need) {
	n := len(c.targets)
	c.state.Reset(need, n)
	c.ownerReconnected = false
	c.neededMemory = 0
	c.asked = 0
	c.epoch = 0
	c.horizon = 0
	c.contested = 0
	c.promised = 0
	c.records = slices.Grow(c.records[:0], n)[:n]
	for i := range c.records {
		c.records[i] = replica.Record{Value: c.records[i].Value[:0]}
	}
	c.answers = slices.Grow(c.answers[:0], n)[:n]
	clear(c.answers)
}

// claimNextTarget claims the next target to ask, or returns -1.
func (c *readCall) claimNextTarget() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.waiting || c.asked == len(c.targets) {
		return -1
	}
	c.asked++
	return c.asked - 1
}

// askMore asks the next target. During a move it asks all, since that one may be of the wrong side.
func (c *readCall) askMore() {
	for i := c.claimNextTarget(); i >= 0; i = c.claimNextTarget() {
		c.askTarget(i)
		if !c.moving {
			return
		}
	}
}

// askTarget asks target i, unless that is -1, and does not block. It leads to one call of note.
func (c *readCall) askTarget(i int) {
	if i < 0 {
		return
	}
	c.refs.Add(1)
	switch t := &c.targets[i]; {
	case slices.Contains(c.excluded, t.UID):
		c.noteAnswer(i, store.LocalRecord{}, 0, errPossiblyPurged)
	case !t.Local():
		size := len(c.head) / len(c.targets)
		err := t.Peer.Call(c.op, c.until, c.head[i*size:(i+1)*size], nil, c, uint64(i))
		if err != nil {
			c.noteAnswer(i, store.LocalRecord{}, 0, errs.FromSend(err))
		}
	case c.prepare != nil:
		c.prepareLocally(i)
	default:
		c.readLocally(i)
	}
}

// prepareLocally asks this node, which is target i, for its promise.
func (c *readCall) prepareLocally(i int) {
	c.self = i
	c.coord.owner.Prepare(c.sentEpoch, *c.prepare, c.until, c.notePromise)
}

// noteLocalPromise takes this node's answer to the prepare.
func (c *readCall) noteLocalPromise(status replica.Status, held store.LocalRecord, higher uint64) {
	if status != replica.OK {
		held.Horizon = paxos.Dot(higher)
	}
	c.noteAnswer(c.self, held, c.coord.store.Place().Number, errs.FromStatus(status))
}

// readLocally reads the copy of this node, which is target i. It leaves the disk to a worker.
func (c *readCall) readLocally(i int) {
	inMemory := c.coord.store.Peek(c.key, func(own store.LocalRecord) { c.noteAnswer(i, own, 0, nil) })
	if inMemory {
		return
	}
	started := c.coord.store.Go(func() {
		err := c.coord.store.VisitForCall(c.key, c.until, func(own store.LocalRecord) { c.noteAnswer(i, own, c.coord.store.Place().Number, nil) })
		if err != nil {
			c.noteAnswer(i, store.LocalRecord{}, c.coord.store.Place().Number, err)
		}
	})
	if !started {
		c.noteAnswer(i, store.LocalRecord{}, 0, errs.Overloaded)
	}
}

// Complete takes the answer of another node. It must not block.
func (c *readCall) Complete(tag uint64, body []byte, err error) {
	if err != nil {
		c.noteAnswer(int(tag), store.LocalRecord{}, 0, errs.FromCall(err))
		return
	}
	p, err := replica.DecodeReadReply(c.coord.cluster.TakeWatermark(body))
	if err == nil {
		c.coord.cluster.ObserveReply(&p, c.targets[tag].Node)
		err = errs.FromStatus(p.Status)
	}
	c.noteAnswer(int(tag), store.LocalRecord{Record: p.Record, Horizon: p.Dot, Doubts: paxos.Doubts{Contested: p.Open}}, p.Epoch, err)
}

// noteAnswer counts the answer of target i, asks another one if it failed, and drops its reference.
// With Superseded, held.Horizon is the promise that stands against the prepare.
func (c *readCall) noteAnswer(i int, held store.LocalRecord, epoch uint64, err error) {
	if err == nil {
		err = c.coord.store.Clock.ObserveRecord(&held.Record)
	} else if err == errs.Superseded {
		err = cmp.Or(c.coord.store.Clock.Observe(held.Horizon.Stamp), err)
	}
	c.mu.Lock()
	// Another owner has left out the doubts that the request does not ask for. Those of this node go here.
	if (held.Any() || held.MayHaveExpired) && (!c.targets[i].Local() || held.IsContestedFor(&c.requestFlags)) {
		c.contested |= 1 << i
	}
	if err == errs.Superseded {
		c.promised = max(c.promised, held.Horizon.Stamp)
	}
	took := run.Since(c.start)
	c.answers[i] = Answer{true, err, took}
	// The time says nothing of an owner that was asked late, or at which a prepare has waited for its turn.
	waitedForTurn := c.prepare != nil && took >= hedgePrepareAfter+c.targets[i].RoundTrip()
	if err == nil && i < c.first && !waitedForTurn {
		c.targets[i].NoteRead(c.start.Add(took), took)
	}
	switch {
	case !c.waiting: // the coordinator may be using the joined value
	case err == nil && !room.Take(c.caller, RoomFor(&held.Record)):
		c.neededMemory = RoomFor(&held.Record)
		c.wakeLocked()
	case err == nil && held.Found():
		held.Value = c.copyValueLocked(i, held.Value)
		c.records[i] = held.Record
		c.state.Answer(i, held.Record)
		if !c.targets[i].Incoming {
			c.horizon = max(c.horizon, held.Horizon.Stamp)
		}
	case err == nil:
		c.state.Absent(i, held.Horizon.Stamp)
	case errors.Is(err, errs.Damaged):
		c.state.Damaged(i)
	default:
		c.epoch = max(c.epoch, epoch)
		c.state.Fail(i)
	}
	// A prepare that is refused gives up at once. The rest may hang, and meanwhile it would hold the key
	// against the higher ballot.
	if c.state.Verdict() != replica.Pending || err == errs.Stale || err == errs.Superseded {
		c.wakeLocked()
	}
	c.mu.Unlock()
	if err != nil {
		c.askMore()
	}
	c.release()
}

// copyValueLocked copies the value that target i has lent. Owners that agree on a large value share one copy, since
// its memory is not used again: see dropLargeValues.
func (c *readCall) copyValueLocked(i int, value []byte) []byte {
	if len(value) > maxRetainedValueBytes && bytes.Equal(value, c.state.Joined().Value) {
		return c.state.Joined().Value
	}
	return append(c.records[i].Value, value...)
}

// checkTimeouts ends the wait at the deadline, and before that asks a spare owner when it is time.
func (c *readCall) checkTimeouts(now time.Time) {
	c.mu.Lock()
	if now.After(c.deadline) {
		c.wakeLocked()
	}
	if c.waiting {
		c.wakeIfOwnerReconnectedLocked(c.answers, c.start, now)
	}
	if !c.waiting {
		c.mu.Unlock()
		return
	}
	c.refs.Add(1) // The coordinator waits, so it still holds one.
	defer c.release()
	hedge := now.After(c.hedgeAt) && c.asked < len(c.targets) && defences.SpareReads
	if hedge && c.prepare == nil { // a prepare may only be waiting for its turn
		c.hedgeAt = now.Add(hedgeDelay(c.targets[:c.asked+1]))
		c.coord.Counts.SpareReads.Add(1)
		c.noteSilentLocked(now)
	}
	var awaited []*cluster.Node
	if !c.state.Possible() || (c.optional && now.After(c.hedgeAt)) {
		awaited = c.unansweredLocked()
	}
	c.mu.Unlock()
	if hedge {
		c.askMore()
	}
	c.endIfSilent(awaited)
}

// endIfSilent probes the owners for which a read still waits although it is dispensable, or cannot succeed and only asks
// whether any copy is whole. One with a slow disk is worth that wait, but one that stands still may never answer.
func (c *readCall) endIfSilent(awaited []*cluster.Node) {
	for _, n := range awaited {
		overdue := n.ProbeOverdue()
		if overdue {
			c.mu.Lock()
			c.wakeLocked()
			c.mu.Unlock()
		}
	}
}

// unansweredLocked gives the owners that were asked, and have yet to answer.
func (c *readCall) unansweredLocked() (owners []*cluster.Node) {
	for i := range c.asked {
		if !c.answers[i].Done {
			owners = append(owners, c.targets[i].Node)
		}
	}
	return owners
}

// noteSilentLocked counts the time so far against the first targets that have not answered.
func (c *readCall) noteSilentLocked(now time.Time) {
	for i := range min(c.first, c.asked) {
		if !c.answers[i].Done {
			c.targets[i].NoteRead(now, now.Sub(c.start))
		}
	}
}

// dropLargeValues lets large values go when the coordinator leaves: a slow owner may keep the call for long.
// Answers no longer touch the values then.
func (c *readCall) dropLargeValues() {
	for i := range c.records {
		if cap(c.records[i].Value) > maxRetainedValueBytes {
			c.mu.Lock()
			c.records[i], c.state = replica.Record{}, replica.Read{}
			c.mu.Unlock()
		}
	}
}

// release drops one reference.
func (c *readCall) release() {
	if c.refs.Add(-1) != 0 {
		return
	}
	c.key = nil
	c.excluded = nil
	c.prepare = nil
	c.prepared.Key = ""
	c.asksAll = false
	c.optional = false
	c.coord.reads.Put(c)
}
