package repair

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/pace"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/lsm"
	"example.com/kvstore/merkle"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
	"example.com/kvstore/vclock"
)

const (
	// maxOpenAttempts bounds how often one exchange is opened. Horizons only rise, so both sides
	// normally have the same horizons the second time.
	maxOpenAttempts = 3
	// cutoffMargin is how far the cut lies behind the slowest clock. Newer writes may still be on
	// their way.
	cutoffMargin = time.Second
	// maxDiffMessages bounds the messages of one comparison of trees.
	maxDiffMessages = 10_000
)

// A Purpose says what an exchange is for, and so what it compares and sends.
type Purpose uint8

const (
	// Needed is asked for by a mark or by a caller. Each side gets what it lacks.
	Needed Purpose = iota
	// Routine is the same when nobody waits for it: see comparison.routine.
	Routine
	// afterRecovery is Needed for the writes that a node has missed while it healed. It has a heal's share.
	afterRecovery
	// fetchDeletes only fetches the deletes that a full node has missed: see room.go.
	fetchDeletes
	// The purposes below have no cut, and are about what this node lacks.
	roundMerge          // the second step of a round
	recoverFromComplete // also drops what the other side has purged
	recoverFromDamaged  // the other side lost data too
)

// A Piece is what one exchange compares: from a token on, as far as one snapshot reaches.
type Piece struct {
	Purpose Purpose
	From    uint64
	// Partitions are those to compare; nil is all that both own.
	Partitions ring.Set
	// AboveHorizon leaves out what the owners have already proven to be equal.
	AboveHorizon bool

	// forRepairRequests says that only this node's needs depend on it. A full partner must not keep those from being settled.
	forRepairRequests bool
}

// A Result is what one exchange did.
type Result struct {
	// End is the last token that was compared. Last says that no piece has to follow.
	End  uint64
	Last bool
	// Tokens differed. Records were Sent and Received, in messages of so many Bytes.
	Tokens, Sent, Received, Bytes int

	read     int          // local records that were looked at
	differed ring.Set     // the partitions of the Tokens, and those that the other side has left out
	horizons []vclock.Dot // the other side's horizons, valid for the partitions that were asked for
}

// Covered are those of the partitions that lie at or below r.End.
func (r *Result) Covered(v *cluster.View, partitions ring.Set) ring.Set {
	return v.Ring.Select(func(p int) bool {
		_, hi := v.Tokens(p)
		return partitions.Has(p) && hi <= r.End
	})
}

// An exchange is the state of the side that began it.
type exchange struct {
	comparison
	ctx     context.Context
	peer    *cluster.Node
	purpose Purpose
	// forRepairRequests is that of the Piece.
	forRepairRequests bool
	session           uint64
	credit            int // bytes that the other side takes at once
	// tokenBytes is how much each token brought in the last answer; 0 before the first.
	tokenBytes int
	result     Result
	// All messages with records have the same step, since the other side keeps the session for as long as
	// the last one could take.
	step      pace.Step
	allowance *pace.Allowance
}

// Exchange is one anti-entropy session: it compares a piece with the member uid and moves the records that
// differ. ctx must end when the node stops.
func (r *Repair) Exchange(ctx context.Context, uid uint64, chunk Piece) (Result, error) {
	if err := r.outgoingSlots.LockBefore(ctx, run.Forever); err != nil {
		return Result{}, err
	}
	defer r.outgoingSlots.Unlock()
	v := r.cluster.View()
	named := chunk.Partitions
	x := &exchange{ctx: ctx, peer: v.Reach(uid), purpose: chunk.Purpose, forRepairRequests: chunk.forRepairRequests, credit: replica.BatchBytes, comparison: comparison{
		repair: r, view: v, Range: merkle.Range{Lo: chunk.From, Hi: store.LastToken}, cutoff: r.currentCutoff(),
		aboveHorizon: chunk.AboveHorizon, routine: chunk.Purpose == Routine, salvage: chunk.Purpose >= recoverFromComplete}}
	switch chunk.Purpose {
	case roundMerge:
		x.cutoff = roundMergeCutoff
	case afterRecovery, recoverFromComplete, recoverFromDamaged:
		x.cutoff = recoveryCutoff
	}
	if x.peer == nil || x.peer.OffLimits {
		return Result{}, errs.Down
	}
	x.allowance = r.allowances.forJob(v, uid, chunk.Purpose)
	x.step = x.allowance.Next()
	if err := x.selectPartitions(uid, named); err != nil {
		return Result{}, err
	}
	if list := named.List(); list != nil {
		lo, _ := v.Tokens(int(list[0]))
		_, x.Hi = v.Tokens(int(list[len(list)-1]))
		x.Lo = max(x.Lo, lo)
	} else if x.incomplete != nil {
		named = x.partitions
	}
	last := x.Hi
	err := x.run(named)
	x.result.End = x.Hi
	x.result.Last = x.Hi >= last

	r.Counts.Exchanges.Add(1)
	r.Counts.Bytes.Add(uint64(x.result.Bytes))
	r.Counts.Tokens.Add(uint64(x.result.Tokens))
	r.Counts.Sent.Add(uint64(x.result.Sent))
	r.Counts.Received.Add(uint64(x.result.Received))
	if err != nil {
		r.Counts.FailedExchanges.Add(1)
	}
	return x.result, err
}

// ExchangeAcrossRounds is Exchange that begins again when a round has raised the horizon meanwhile,
// for which the records that it got were refused.
func (r *Repair) ExchangeAcrossRounds(ctx context.Context, uid uint64, chunk Piece) (Result, error) {
	for tries := 1; ; tries++ {
		result, err := r.Exchange(ctx, uid, chunk)
		if !errs.Is(err, errs.Behind) || tries == stepTries {
			return result, err
		}
	}
}

// exchangeAll goes through all pieces, trying each up to tries times. after sees the outcome
// of every try, and ends the whole by returning an error.
func (r *Repair) exchangeAll(uid uint64, chunk Piece, tries int, after func(Result, error) error) error {
	for failed := 0; ; {
		result, err := r.Exchange(r.life.Context(), uid, chunk)
		if stop := after(result, err); stop != nil {
			return stop
		}
		if err == nil {
			if result.Last {
				return nil
			}
			chunk.From = result.End + 1
			failed = 0
			continue
		}
		failed++
		if failed == tries || !r.life.Pause(retryPause) {
			return err
		}
	}
}

// currentCutoff is the cut of an exchange that begins now.
func (r *Repair) currentCutoff() uint64 {
	return r.store.Clock.In(-r.life.MaxClockOffset - cutoffMargin)
}

// run carries the exchange through, and lowers x.Hi to how far it came. A failure after some
// progress is not reported: if it lasts, the next piece meets it.
func (x *exchange) run(named ring.Set) error {
	defer x.endSession()
	own, opened, err := x.openSession(named)
	if err != nil {
		return err
	}
	tokens, err := x.findDifferingTokens(own, &opened)
	if err != nil {
		return err
	}
	if x.routine { // What was overwritten since the cut is left for the next exchange.
		tokens = slices.DeleteFunc(tokens, func(t uint64) bool { return x.repair.store.Engine().Overwritten(t, store.HorizonDot(x.cutoff)) })
	}
	if x.purpose == fetchDeletes {
		tokens, err = x.filterStoredTokens(tokens)
		if err != nil {
			return err
		}
	}
	x.result.Tokens, x.result.differed = len(tokens), x.view.Ring.NewSet().Union(opened.Lost)
	for _, token := range tokens {
		x.result.differed.Add(x.view.Ring.Partition(token))
	}
	done, err := x.transferRecords(tokens)
	partlyDone := done != 0 && done != len(tokens)
	canceled := err != nil && x.ctx.Err() != nil
	if !partlyDone || canceled {
		return err
	}
	x.result.Tokens = done
	x.Hi = tokens[done-1]
	return nil
}

// callPeer sends one message and waits for the answer.
func (x *exchange) callPeer(op replica.Op, msg []byte) cluster.Answer {
	a, err := run.Wait(x.ctx, run.Forever, x.repair.cluster.Ask(x.peer, op, msg, nil, x.repair.requestDeadline()))
	x.result.Bytes += len(msg) + len(a.Body)
	a.Err = cmp.Or(err, a.Err)
	return a
}

// callPeerWithRecords is ask for a message that has records, or whose answer has. One of them may be too large for the usual time.
func (x *exchange) callPeerWithRecords(op replica.Op, msg []byte) cluster.Answer {
	a := x.repair.cluster.AskStep(x.ctx, x.step, x.peer.UID, x.view.Number, op, msg)
	x.repair.cluster.NoteStep(x.allowance, x.step, a)
	x.result.Bytes += len(msg) + len(a.Body)
	return a
}

// openSession takes the local snapshot and has the other side build its tree. Either side may
// shorten the range, and either may have the lower horizons.
func (x *exchange) openSession(named ring.Set) (own digestSnapshot, opened replica.ExchangeOpened, err error) {
	asked := x.Range
	read := 0
	for range maxOpenAttempts {
		x.Range = asked
		own, read, err = x.takeSnapshot(x.ctx)
		x.result.read += read
		if err != nil {
			return nil, opened, err
		}
		q := replica.OpenExchange{To: x.peer.UID, Epoch: x.view.Number, Stamp: x.repair.store.Clock.Now(), From: x.repair.store.Self.UID,
			Above: x.aboveHorizon, Rest: x.purpose == recoverFromDamaged, Patient: x.routine, Range: x.Range, Cut: x.cutoff,
			Count: uint64(len(own)), Floors: x.encodeHorizons(x.horizons), Partitions: named}
		opened, err = cluster.Decode(x.callPeer(replica.OpExchange, q.Append(nil)), replica.DecodeExchangeOpened)
		if err != nil {
			return nil, opened, err
		}
		x.session, x.result.horizons = opened.Session, replica.Floors(opened.Floors, len(x.horizons))
		if err := x.checkRetainedHorizons(); err != nil {
			return nil, opened, err
		}
		if !x.salvage {
			if err := x.checkStaleDirectory(x.result.horizons); err != nil {
				return nil, opened, err
			}
		}
		switch {
		case x.session == 0: // The other side has lower horizons, so both begin again from those.
			replica.LowerFloors(x.horizons, opened.Floors)
			continue
		case opened.Shape.Lo != x.Lo || opened.Shape.Hi > x.Hi:
			return nil, opened, replica.ErrMalformed
		}
		x.Range, x.partitions = opened.Shape.Range, x.partitions.Without(opened.Lost)
		outside := func(l merkleLeaf) bool { return l.token > x.Hi || !x.partitions.Has(x.view.Ring.Partition(l.token)) }
		return slices.DeleteFunc(own, outside), opened, nil
	}
	return nil, opened, fmt.Errorf("kvstore: %d different horizons in one exchange", maxOpenAttempts)
}

// endSession gives the session up, if there is one, and does not wait for the answer.
func (x *exchange) endSession() {
	if x.session != 0 {
		msg := replica.AppendAsk(nil, replica.ExchangeEnd, x.session)
		x.repair.cluster.Ask(x.peer, replica.OpExchange, msg, nil, x.repair.requestDeadline())
		x.result.Bytes += len(msg)
	}
}

// findDifferingTokens finds the tokens at which the two sides differ.
func (x *exchange) findDifferingTokens(own digestSnapshot, opened *replica.ExchangeOpened) (tokens []uint64, err error) {
	tree, err := own.buildTree(opened.Shape)
	if err != nil {
		return nil, err
	}
	var salt merkle.Salt // The salt is drawn after both trees were built, so no record can be made to collide under it.
	for i, draw := 0, x.repair.store.Self.Rand(x.repair.newRandomID()); i < len(salt); i++ {
		salt[i] = byte(draw.Uint32())
	}
	var found []merkle.Difference
	for n, diff := 0, merkle.NewDiff(tree, opened.Root, salt, own.read); !diff.Done(); n++ {
		if n == maxDiffMessages {
			return nil, fmt.Errorf("kvstore: a comparison of more than %d messages", maxDiffMessages)
		}
		a := x.callPeer(replica.OpExchange, diff.Request(replica.AppendAsk(nil, replica.ExchangeAsk, x.session)))
		if a.Err != nil {
			return nil, a.Err
		}
		_, body, _ := replica.CutReply(a.Body)
		if err := diff.Step(body, func(d merkle.Difference) { found = append(found, d) }); err != nil {
			return nil, err
		}
	}
	for _, d := range found {
		// A merge only fetches, so it skips what this node has, or has got by now.
		if x.purpose == roundMerge && (d.Here || x.arrivedSinceSnapshot(d, salt)) {
			continue
		}
		tokens = append(tokens, d.Token)
	}
	slices.Sort(tokens)
	return slices.Compact(tokens), nil
}

// arrivedSinceSnapshot reports whether memory has by now a record that only the other side had. While
// clients write, most of what differs is on its way to both.
func (x *exchange) arrivedSinceSnapshot(d merkle.Difference, salt merkle.Salt) (held bool) {
	x.repair.store.Engine().Latest(d.Token, func(r lsm.Record) {
		if r.Kind == lsm.Causal && len(r.Value) > maxVersionBytes {
			return // Hashing so large a record would hold up writers, so it counts as a difference.
		}
		kr := replica.KeyRecord{Key: r.Key, Record: store.Record(r)}
		held = held || salt.Short(kr.Digest()) == d.Short
	})
	return held
}

const (
	// verifyEvery is the time between two comparisons of all records with one partner. The time of the last
	// one is not stored, so the first after a start is drawn from the whole interval. The average rate then
	// holds even if the node restarts often.
	verifyEvery = 24 * time.Hour
	// verifyPoll is how often the loop looks for work. The odd nanoseconds avoid ties with other timers,
	// whose order a simulation could not reproduce.
	verifyPoll = 10*time.Second + 41*time.Nanosecond
)

// verifyLoop compares all records with each partner once a day, also those behind the horizon, since sums
// do not see what a disk loses. That may take days, so nothing waits for it.
func (r *Repair) verifyLoop() {
	type verification struct {
		exchangePass
		due time.Time
	}
	all := map[uint64]*verification{}
	draw := r.store.Self.Rand(run.Mix(r.store.Self.Actor))
	for r.life.Pause(verifyPoll + r.store.Self.Jitter()) {
		v := r.cluster.View()
		if v == nil || r.store.Loading.Pending() != nil {
			continue
		}
		maps.DeleteFunc(all, func(uid uint64, _ *verification) bool { return v.Shared(uid) == nil })
		for _, uid := range r.exchangePeers(v) {
			if all[uid] == nil {
				all[uid] = &verification{due: run.Now().Add(time.Duration(draw.Int64N(int64(verifyEvery))))}
			}
			x := all[uid]
			if x.isDone() && run.Now().After(x.due) {
				*x = verification{exchangePass{remaining: Piece{Partitions: v.Shared(uid)}}, run.Now().Add(verifyEvery)}
			}
			for x.isReady() {
				r.exchangeNextChunk(&x.exchangePass, uid)
			}
		}
	}
}
