package kvstore

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/inspect"
	"example.com/kvstore/internal/repair/move"
	"example.com/kvstore/internal/wording"
	"example.com/kvstore/ring"
)

// A Plan tells what a Change would do.
type Plan struct {
	// Epoch is the one that the plan starts from.
	Epoch uint64
	// Moves are replicas that change place: an empty From is an additional one, an empty
	// To one that is given up.
	Moves []ring.Move
	// Compared is the number of replicas that stay, and copy what they lack from the other owners
	// because these get fewer. Progress.Total counts them with the Moves that have a To.
	Compared int
	// Bytes is what would be sent, uncompressed. The owners read a sample of their records for it,
	// for a second at most.
	Bytes int64
	// Replicas is how many each key has after the change, in all data centres together, and
	// WantedReplicas how many it should have.
	Replicas, WantedReplicas int
	// Duration is a rough estimate for a cluster under load. An idle one is faster, and one without idle cores slower.
	Duration time.Duration
	// Members are those before and after, by ID.
	Members []PlannedMember
	// AtRisk says in sentences what the change endangers, and which wishes the members
	// then cannot meet.
	AtRisk []string
}

// A PlannedMember is what one member owns before and after a change.
type PlannedMember struct {
	ID            string
	Before, After int // partitions
	Dead          bool
}

// Plan tells what a change of the members would move, together with those that have not
// ended yet, and changes nothing. A change that makes no sense is ErrInvalid.
func (db *DB) Plan(ctx context.Context, change Change) (Plan, error) {
	if err := db.enter(ctx); err != nil {
		return Plan{}, err
	}
	defer db.life.Calls.Leave()
	if err := cmp.Or(run.Ended(ctx), change.checkNames()); err != nil {
		return Plan{}, err
	}
	v := db.cluster.View()
	if v == nil {
		return Plan{}, db.cluster.NotReady()
	}
	next, report, err := (*move.Request)(&change).Plan(v.Epoch)
	if err != nil {
		return Plan{}, err
	}
	after := next.Target()
	p := Plan{Epoch: v.Number, Moves: report.Moves, Members: planned(v, after), AtRisk: append(report.Unmet, inspect.Risks(wording.For(ctx), v, after, change.Remove)...)}
	for _, n := range change.Add {
		if after.Nodes()[after.Index(n.ID)].Weight == 0 {
			p.AtRisk = append(p.AtRisk, fmt.Sprintf(wording.For(ctx).Of("%s has no {Weight|weight} here and is planned as a proxy; {Change|the change} goes by its own {options|settings} then"), n.ID))
		}
	}
	p.Replicas, p.WantedReplicas = move.Replicas(after)
	p.Bytes, p.Duration = db.estimate(ctx, v, p.Moves)
	if compared, bytes := move.Compared(next); compared > 0 {
		p.Compared, p.Bytes, p.Duration = compared, p.Bytes+bytes, max(p.Duration, db.move.Takes(bytes))
	}
	if err := run.Ended(ctx); err != nil {
		return Plan{}, err
	}
	return p, nil
}

// estimate gives what the moves send, and how long the member takes that gets most.
func (db *DB) estimate(ctx context.Context, v *cluster.View, moves []ring.Move) (bytes int64, takes time.Duration) {
	moves = slices.DeleteFunc(slices.Clone(moves), func(m ring.Move) bool { return m.To == "" })
	moving := v.Ring.NewSet()
	for _, m := range moves {
		moving.Add(int(m.Partition))
	}
	sizes, gets := db.move.Sizes(ctx, v, moving), map[string]int64{}
	for _, m := range moves {
		bytes += sizes[int(m.Partition)]
		gets[m.To] += sizes[int(m.Partition)]
		takes = max(takes, db.move.Takes(gets[m.To]))
	}
	return bytes, takes
}

// planned counts what each member owns before and after. after has all of them.
func planned(v *cluster.View, after *ring.Ring) []PlannedMember {
	members := make([]PlannedMember, len(after.Nodes()))
	for i, n := range after.Nodes() {
		j := v.Ring.Index(n.ID)
		members[i] = PlannedMember{ID: n.ID, Dead: j >= 0 && v.Nodes[j].Dead}
	}
	for p := range after.Partitions() {
		for _, i := range v.Ring.Owners(p) {
			members[after.Index(v.Nodes[i].ID)].Before++
		}
		for _, i := range after.Owners(p) {
			members[i].After++
		}
	}
	return members
}

// String is a table.
func (p Plan) String() string {
	var b strings.Builder
	dropped := 0
	for _, m := range p.Moves {
		if m.To == "" {
			dropped++
		}
	}
	fmt.Fprintf(&b, "from epoch %d: %d replicas move, about %d bytes in %v", p.Epoch, len(p.Moves)-dropped, p.Bytes, p.Duration)
	if dropped > 0 {
		fmt.Fprintf(&b, "; %d are given up", dropped)
	}
	if p.Compared > 0 {
		fmt.Fprintf(&b, "; %d stay and copy what they lack from the other owners", p.Compared)
	}
	b.WriteByte('\n')
	for _, m := range p.Members {
		fmt.Fprintf(&b, "  %-20s %6d partitions, then %6d", m.ID, m.Before, m.After)
		if m.Dead {
			b.WriteString(", dead")
		}
		b.WriteByte('\n')
	}
	for _, s := range p.AtRisk {
		fmt.Fprintf(&b, "  at risk: %s\n", s)
	}
	return b.String()
}
