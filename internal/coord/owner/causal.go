package owner

import (
	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
)

// A causal record does not supersede a ballot with a lower dot, whose seal may bring back what the record has
// replaced. So dots cannot tell whether it is safe here, and an owner looks at its copy once the record is stored
// (rule: missed-ballot).

// answerCausal tells what this node holds after a causal write, unless that is just what
// was sent. If it cannot tell, the answer is Uncertain: the write is stored.
func (o *Owner) answerCausal(r cluster.Request, sent replica.KeyRecord) {
	started := o.withLocalRecord(sent.Key, func(c store.LocalRecord, err error) {
		if err != nil || !c.Found() {
			r.Answer(replica.Uncertain)
			return
		}
		if c.Same(sent.Record) {
			c = store.LocalRecord{Doubts: c.Doubts}
		}
		var head [128]byte
		p := o.newReadReply(r, c, &replica.Request{Firm: true})
		r.Reply(p.AppendReadHead(head[:0]), p.Record.Value)
	})
	if !started {
		r.Answer(replica.Uncertain)
	}
}

// isCausalReadRepair reports whether the answer of a read may rest on w, and that has a causal record. A read that
// finds the value of a ballot rests on firm answers instead.
func (o *Owner) isCausalReadRepair(w *store.Write) bool {
	if w.Source != replica.WrittenBack || len(w.Records) != 1 || !o.store.Place().Strong() {
		return false
	}
	r := &w.Records[0].Record
	return r.Causal && !paxos.Proposed(r) && defences.MissedBallots
}

// rejectIfBallotMissed changes w.Done for one use, so that a causal write-back is answered with an objection if it has
// missed a ballot. The reader then takes a ballot of its own.
func (o *Owner) rejectIfBallotMissed(w *store.Write) {
	w.Detach() // the record is needed after the log has answered
	done := w.Done
	w.Done = func(err error) {
		w.Done = done
		answer := &w.Answers[0]
		sent := w.Records[0]
		if answer.Status != replica.OK {
			done(err)
			return
		}
		w.InGroup = false // The copy may be read on another goroutine.
		started := o.withLocalRecord(sent.Key, func(c store.LocalRecord, readErr error) {
			written, _ := sent.Set() // the store has checked both
			held, _ := c.Set()
			switch {
			case readErr != nil:
				answer.Status = replica.Uncertain
			case c.Contested, paxos.HasMissedBallot(written, held):
				*answer = replica.ManyAnswer{Status: replica.Superseded}
			case c.Missed:
				*answer = store.RangePromiseRejection(sent.Dot)
			}
			done(err)
		})
		if !started {
			answer.Status = replica.Uncertain
			done(err)
		}
	}
}

// withLocalRecord calls use with the copy of a key, at once if memory has it and else from a worker. It never blocks,
// and reports false if no worker is free.
func (o *Owner) withLocalRecord(key []byte, visit func(store.LocalRecord, error)) bool {
	inMemory := o.store.Peek(key, func(c store.LocalRecord) { visit(c, nil) })
	if inMemory {
		return true
	}
	return o.life.Workers.Run(func() { visit(o.store.Read(key)) })
}
