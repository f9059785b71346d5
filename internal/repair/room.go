package repair

import (
	"errors"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
)

// A node whose volume is full refuses values, so its exchanges, and the hints for it, end at the first
// one that it lacks. The deletes that would make room may lie behind that value. So it fetches them in a
// pass of its own, which goes on past refusals. Such a pass proves nothing, and settles no need.

const (
	// roomEvery is the least time between two of these passes with one partner.
	roomEvery = 30 * time.Second
	// roomRest is how many times its own duration the next pass waits beyond that. Each one is sent
	// the overwrites that the node has missed, in vain.
	roomRest = 4
)

// A roomPass is a pass that fetches deletes.
type roomPass struct {
	pass
	took time.Duration // so far
}

// exchangeDeletes fetches deletes from a partner for about one turn, if this node refuses values.
func (r *Repair) exchangeDeletes(v *cluster.View, with *partner) {
	x := &with.room
	if !r.store.Engine().Refuses() {
		*x = roomPass{}
		return
	}
	began := run.Now()
	if began.Before(x.after) {
		return
	}
	if x.over() {
		shared := v.Shared(with.uid).Without(r.store.Damage.Incomplete())
		unequal, _ := r.unequal(v, with.uid, shared, r.cutNow()-r.store.Sums.Width(), with.harmless)
		*x = roomPass{pass: pass{left: Piece{Purpose: makeRoom, Partitions: unequal, AboveHorizon: true}}}
	}
	for x.ready() && run.Since(began) < turnEvery {
		r.advance(&x.pass, with.uid)
	}
	x.took += run.Since(began)
	if x.over() {
		x.after = run.Now().Add(roomEvery + roomRest*x.took)
	}
}

// heldTokens keeps the tokens at which this node has a record, since only there a delete makes room. If
// its time runs out, it lowers x.Hi to the last token that it has looked at.
func (x *exchange) heldTokens(tokens []uint64) (held []uint64, err error) {
	since := run.Now()
	until := x.workUntil()
	for i, token := range tokens {
		if i > 0 && !run.Now().Before(until) {
			x.Hi = tokens[i-1]
			break
		}
		own, err := x.atToken(token)
		if err == nil && (i+1)%lookupRun == 0 {
			err = x.yield(x.ctx, &since)
		}
		if err != nil {
			return nil, err
		}
		if len(own) > 0 {
			held = append(held, token)
		}
	}
	return held, nil
}

// unlessNoSpace returns err, unless that only says that a volume is full.
func unlessNoSpace(err error) error {
	if errors.Is(err, errs.NoSpace) {
		return nil
	}
	return err
}
