package move

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/wording"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
	"example.com/kvstore/topology"
)

// A Progress is how far the changes have come. Its fields are those of kvstore.Progress.
type Progress struct {
	Partitions, Total int
	Received, Bytes   int
	Rate              int64
	Left              time.Duration
	Waiting           string
}

// A meter measures what this node has pulled in one move, since its start.
type meter struct {
	move                       uint64
	began                      time.Time
	partitions, records, bytes int64
	unsaved                    int // of the partitions: not durable yet
	stuck                      string
}

// tell puts the measures into a report.
func (t *meter) tell(r *replica.Report, v *cluster.View, pending ring.Set) {
	r.Move, r.Pulls, r.Pending = v.MoveID(), uint64(v.Pulls.Len()), uint64(pending.Len())
	if v.Move == nil {
		r.Move, r.Pulls = t.move, uint64(t.partitions)
	}
	if t.move != r.Move {
		return
	}
	r.Records, r.Bytes = uint64(t.records), uint64(t.bytes)
	if took := run.Since(t.began); r.Pending > 0 && took > 0 {
		r.Pending -= min(r.Pending, uint64(t.unsaved))
		r.Rate, r.Stuck = uint64(float64(t.bytes)/took.Seconds()), t.stuck
		if t.partitions > 0 {
			r.Left = took / time.Duration(t.partitions) * time.Duration(r.Pending)
		}
	}
}

func (m *Mover) measure(f func(*meter)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	f(&m.mu.meter)
}

func (p *Progress) add(r *replica.Report) {
	p.Partitions += int(r.Pulls - r.Pending)
	p.Received += int(r.Records)
	p.Bytes += int(r.Bytes)
	p.Rate += int64(r.Rate)
	p.Left = max(p.Left, r.Left)
}

// progressWait is how long Progress waits for a member.
const progressWait = 500 * time.Millisecond

// Progress asks all members how far they are.
func (m *Mover) Progress(ctx context.Context, v *cluster.View) Progress {
	ctx, cancel := context.WithTimeout(ctx, progressWait+m.cluster.Distance(v))
	defer cancel()
	return m.survey(ctx, v).progress(wording.For(ctx))
}

func (s *survey) progress(reader wording.Reader) (p Progress) {
	reports := slices.Clone(s.reports)
	for i, r := range reports {
		if !r.Answered && !r.Dead { // too early for advice
			reports[i].Unfit = cmp.Or(r.Unfit, "no answer so far")
		}
	}
	if slices.Max(s.epochs) <= s.Number { // else the change has gone on
		_, p.Waiting = s.Advance(reports, 0)
	}
	silent := slices.ContainsFunc(s.missing(), func(id string) bool {
		i := s.Ring.Index(id)
		return !s.reports[i].Dead && !s.Standing(i).Lost
	})
	expelled := slices.ContainsFunc(s.Standings, func(s topology.Standing) bool { return s.Expelled })
	if advice := s.adviseRecovery(); advice != nil && !silent { // "remove it" would be refused
		p.Waiting = reader.Tell(advice)
	} else if !expelled && s.unsure(s.Ring, nil).Len() > 0 {
		p.Waiting = "an owner has lost data that only a removed member has; " + reader.Tell(errStartOrRecover)
	}
	for i := 0; i < len(s.told) && s.Move != nil; i++ {
		p.add(&s.told[i])
		if p.Waiting == "" && s.told[i].Stuck != "" {
			p.Waiting = fmt.Sprintf("%s: %s", s.Nodes[i].ID, s.told[i].Stuck)
		}
	}
	for partition := range s.InMove.All() {
		p.Total += len(s.Pullers(partition))
	}
	return p
}
