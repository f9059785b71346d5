package move

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/wording"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
	"example.com/kvstore/topology"
)

const (
	// pollTimeout is how long members usually may take to answer, and repollDelay the pause before a caller
	// asks those once more that did not.
	pollTimeout, repollDelay = 2 * time.Second, 500 * time.Millisecond
	// overdueAfter is how long a move waits for a joiner that is away, if nothing else waits.
	overdueAfter = 10 * time.Minute
	// diskFullCooldown is how long a node takes no new data after its volume was full. Dropping what it
	// got makes room, but only for the same again.
	diskFullCooldown = time.Minute
)

// A memberPoll is what the members have said in one epoch. Its slices are in the order of Nodes.
type memberPoll struct {
	*cluster.View
	reports []topology.Report
	replies []replica.Report
	// epochs are those that the members named, even in a refusal; 0 for one that is not there.
	epochs []uint64
	// replaced names the members in whose place an empty node has answered.
	replaced []string
	// archives says that this node keeps an archive, as all members then should.
	archives bool
	// archiveMayLag is known only to Advice.
	archiveMayLag bool
}

// encodeLocalReport is this node's answer to a survey.
func (m *Mover) encodeLocalReport(v *cluster.View, key []byte) []byte {
	r := replica.Report{Reply: m.store.Head(replica.OK), Incomplete: m.store.Damage.Incomplete()}
	r.Epoch = v.Number
	if string(key) == syncedLossesKey {
		r.Incomplete = m.store.Damage.LostSynced()
	}
	pending := m.store.Moves.Pending(v.Place)
	lacking := v.Held.Intersect(v.InMove)
	if m.cluster.Trusted() { // else it may be an older copy
		lacking = lacking.Intersect(m.store.Damage.Incomplete()).Union(pending)
	}
	if defences.AwaitPulls {
		r.Lacking = uint64(lacking.Len())
	}
	r.Keeps = v.Sloppy && !v.Settled() && m.hints.KeepsCounted(run.Now().Add(pollTimeout/2))
	r.Instance = m.encodeFleetInstance(v)

	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.stats.fillReport(&r, v, pending)
	if m.store.Engine().Refuses() || run.Since(m.mu.diskFullAt) < diskFullCooldown {
		r.Unfit = "its volume is full, or was a moment ago, or its disk fails"
	} else if v.Self >= 0 && !v.Standing(int(v.Self)).Votes() && v.Held.Len() == 0 {
		r.Unfit = m.notReadyReason()
	}
	r.Serving = true
	if v.Self >= 0 && v.Departing(int(v.Self)) && !m.cluster.Ready() {
		m.mu.departingSince = cmp.Or(m.mu.departingSince, run.Now())
		busy := m.life.Calls.Inside() > 0 || m.store.Moves.Leftover().Len() > 0
		r.Serving = busy && run.Since(m.mu.departingSince) < m.life.MaxRequest
	}
	return r.Append(nil)
}

// notReadyReason says why a joiner or standby must not become part of any quorum yet, or is "".
func (m *Mover) notReadyReason() string {
	switch {
	case m.cluster.ClockWrong():
		return "its clock is far from the others'"
	case !m.cluster.Ready():
		return "it is not ready"
	}
	return ""
}

// pollMembers asks all members.
func (m *Mover) pollMembers(ctx context.Context, v *cluster.View) *memberPoll {
	n := len(v.Nodes)
	own := make(chan cluster.Answer, 1)
	s := &memberPoll{View: v, reports: make([]topology.Report, n), replies: make([]replica.Report, n), epochs: make([]uint64, n), archives: m.cluster.Archives()}
	step := m.pollAllowance.Next()
	began := run.Now()
	within := min(step.Time(pollTimeout), max(m.life.MaxRequest, pollTimeout))
	wait := m.cluster.AskAll(v, replica.OpReport, []byte{'*'}, own, began.Add(within))
	own <- cluster.Answer{Body: m.encodeLocalReport(v, nil), Epoch: v.Number}
	answers := wait(ctx)
	heardOf := m.cluster.Gossip()
	took := run.Since(began)
	hadItsTime := ctx.Err() == nil
	if hadItsTime {
		m.pollAllowance.Answered(step, took, pollTimeout)
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	silent := map[uint64]time.Time{}
	for i, a := range answers {
		node := &v.Nodes[i]
		r := &s.reports[i]
		switch reply, err := cluster.Decode(a, replica.DecodeReport); {
		case err == errs.Older:
			s.epochs[i], r.Unfit = v.Number, "it runs version 0.1.0; upgrade it"
		case a.Epoch == 0 || err == errs.NotOwner: // that is another directory
			since := cmp.Or(m.mu.silentSince[node.UID], run.Now())
			if node.Replacement(a) {
				s.replaced = append(s.replaced, node.ID)
			}
			// A member that hangs would be dead by now, so this one is only slow to reach.
			if err == errs.Timeout && hadItsTime && run.Since(since) > m.cluster.DeadAfter() {
				m.pollAllowance.TimedOut(step)
			}
			_, known := heardOf[node.ID]
			neverHeardOf := !known && run.Since(since) > m.cluster.DeadAfter()
			r.Dead = node.Dead || neverHeardOf
			r.Overdue = r.Dead && run.Since(since) > overdueAfter
			silent[node.UID] = since
		case err == nil && a.Epoch == v.Number:
			*r = topology.Report{Answered: true, Unfit: reply.Unfit, Lacking: int(min(reply.Lacking, ring.MaxPartitions)), Keeps: reply.Keeps, Serving: reply.Serving}
			s.replies[i] = reply
			fallthrough
		default:
			s.epochs[i] = a.Epoch
		}
	}
	m.mu.silentSince = silent
	return s
}

// hasMajority reports whether most voters know at least the given epoch.
func (s *memberPoll) hasMajority(epoch uint64) bool {
	votes := 0
	for i := range s.Nodes {
		if s.Standing(i).Votes() && s.epochs[i] >= epoch {
			votes++
		}
	}
	return votes >= replica.Majority(s.Voters())
}

// unresponsiveAmong are those of the named members that did not answer.
func (s *memberPoll) unresponsiveAmong(ids []string) []string {
	return slices.DeleteFunc(slices.Clone(ids), func(id string) bool {
		i := s.Ring.Index(id)
		return i < 0 || s.epochs[i] > 0
	})
}

// partitionsAtRisk are the partitions of which most owners in r are lost, are among gone, or have lost data
// that they can get back only with the help of those; overall, or in a data centre with several.
func (s *memberPoll) partitionsAtRisk(r *ring.Ring, gone []string) ring.Set {
	mostGone := func(owners []int32, p int) bool {
		away := 0
		incomplete := 0
		for _, i := range owners {
			if s.Standing(int(i)).Lost || slices.Contains(gone, s.Nodes[i].ID) {
				away++
			} else if ring.Set(s.replies[i].Incomplete).Has(p) {
				incomplete++
			}
		}
		return away > 0 && !replica.Heals(len(owners), len(owners)-away-incomplete)
	}
	return r.Select(func(p int) bool {
		return slices.ContainsFunc(s.Quorums(r.Owners(p)), func(owners []int32) bool {
			return (len(owners) > 1 || len(r.Owners(p)) == 1) && mostGone(owners, p)
		})
	})
}

// A Progress is how far the changes have come. Its fields are those of kvstore.Progress.
type Progress struct {
	Partitions, Total int
	Received, Bytes   int
	Rate              int64
	Left              time.Duration
	Waiting           string
}

// A streamStats measures what this node has pulled in one move, since its start.
type streamStats struct {
	move                       uint64
	began                      time.Time
	partitions, records, bytes int64
	unsaved                    int // of the partitions: not durable yet
	lastError                  string
}

// fillReport puts the measures into a report.
func (t *streamStats) fillReport(r *replica.Report, v *cluster.View, pending ring.Set) {
	r.Move, r.Pulls, r.Pending = v.MoveID(), uint64(v.Pulls.Len()), uint64(pending.Len())
	if v.Move == nil {
		r.Move = t.move
		r.Pulls = uint64(t.partitions)
	}
	if t.move != r.Move {
		return
	}
	r.Records = uint64(t.records)
	r.Bytes = uint64(t.bytes)
	if took := run.Since(t.began); r.Pending > 0 && took > 0 {
		r.Pending -= min(r.Pending, uint64(t.unsaved))
		r.Rate = uint64(float64(t.bytes) / took.Seconds())
		r.Stuck = t.lastError
		if t.partitions > 0 {
			r.Left = took / time.Duration(t.partitions) * time.Duration(r.Pending)
		}
	}
}

func (m *Mover) updateStats(f func(*streamStats)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	f(&m.mu.stats)
}

func (p *Progress) add(r *replica.Report) {
	p.Partitions += int(r.Pulls - r.Pending)
	// The public fields are ints, which a move outgrows on 32 bits.
	p.Received = int(min(uint64(p.Received)+r.Records, math.MaxInt))
	p.Bytes = int(min(uint64(p.Bytes)+r.Bytes, math.MaxInt))
	p.Rate += int64(r.Rate)
	p.Left = max(p.Left, r.Left)
}

// progressTimeout is how long Progress waits for a member.
const progressTimeout = 500 * time.Millisecond

// Progress asks all members how far they are.
func (m *Mover) Progress(ctx context.Context, v *cluster.View) Progress {
	ctx, cancel := context.WithTimeout(ctx, progressTimeout+m.cluster.Distance(v))
	defer cancel()
	return m.pollMembers(ctx, v).progress(wording.For(ctx))
}

func (s *memberPoll) progress(reader wording.Reader) (p Progress) {
	reports := slices.Clone(s.reports)
	for i, r := range reports {
		if !r.Answered && !r.Dead { // too early for advice
			reports[i].Unfit = cmp.Or(r.Unfit, "no answer so far")
		}
	}
	if slices.Max(s.epochs) <= s.Number { // else the change has gone on
		_, p.Waiting = s.Advance(reports, 0)
	}
	silent := slices.ContainsFunc(s.missingMembers(), func(id string) bool {
		i := s.Ring.Index(id)
		return !s.reports[i].Dead && !s.Standing(i).Lost
	})
	expelled := slices.ContainsFunc(s.Standings, func(s topology.Standing) bool { return s.Expelled })
	if advice := s.adviseRecovery(); advice != nil && !silent { // "remove it" would be refused
		p.Waiting = reader.Tell(advice)
	} else if !expelled && s.partitionsAtRisk(s.Ring, nil).Len() > 0 {
		p.Waiting = "an owner has lost data that only a removed member has; " + reader.Tell(errStartOrRecover)
	}
	for i := 0; i < len(s.replies) && s.Move != nil; i++ {
		p.add(&s.replies[i])
		if p.Waiting == "" && s.replies[i].Stuck != "" {
			p.Waiting = fmt.Sprintf("%s: %s", s.Nodes[i].ID, s.replies[i].Stuck)
		}
	}
	for partition := range s.InMove.All() {
		p.Total += len(s.Pullers(partition))
	}
	return p
}
