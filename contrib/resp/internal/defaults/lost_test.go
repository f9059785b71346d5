//go:build system || invariants

package defaults

import (
	"time"

	"example.com/kvstore"
)

// playLostBallot plays a round in which callers write siblings before and after a ballot that reaches only one owner.
// Random faults hardly ever strike between a prepare and its accept.
func (s *simulation) playLostBallot() {
	s.Settle()
	write := named(oneOf(s.dice, "DB.Put Replaces", "PUT /kv/ replaces"))
	r := s.newRound([]*row{write})
	r.first = absent
	r.patience = 200*time.Millisecond + 4*s.pace
	callAt := func(node int, c *caller, call *row) {
		r.favourite = node
		c.call(call)
	}
	// The writers read the key while it is empty, so they know only the values that they write.
	var writers [3]*caller
	for i := range writers {
		writers[i] = r.newCaller(s.dice.fork())
		defer writers[i].hangUp()
		writers[i].read()
	}
	lone := s.dice.IntN(s.nodes)
	callAt(lone, writers[0], write)
	callAt(lone, r.newCaller(s.dice.fork()), updateThatIsCutOff(lone))
	callAt(s.another(lone), writers[1], oneOf(s.dice, write, named("DB.Get Strong")))
	s.Heal()
	r.patience = 10 * time.Second
	callAt(lone, writers[2], write)
	callAt(anyNode, writers[2], oneOf(s.dice, write, named("DB.Delete Replaces"), named("DB.Put IfUnchanged")))
}

// updateThatIsCutOff returns an Update whose node loses its links while the function runs.
func updateThatIsCutOff(node int) *row {
	run := func(o *op) {
		succeed := o.succeed()
		o.updated(o.host.db.Update(o.ctx, o.key, func(it kvstore.Item) ([]byte, error) {
			o.Partition([]int{node})
			return succeed(it)
		}))
	}
	return &row{name: "DB.Update", class: strongWrite, way: onNode, rule: update, run: run}
}
