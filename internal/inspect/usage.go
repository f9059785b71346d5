package inspect

import (
	"context"
	"slices"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/monitor/activity"
	"example.com/kvstore/internal/monitor/usage"
	"example.com/kvstore/ring"
)

const (
	// usageTime is roughly how long members scan their data for an estimate, or for one part of an exact count.
	usageTime = 800 * time.Millisecond
	// usageTimeout is how long to wait for a member's key counts before asking other owners of its partitions.
	usageTimeout = 4 * time.Second
	// maxUsageAttempts limits how often a usage query is tried if partition moves keep interrupting it.
	maxUsageAttempts = 8
)

// A usageCollector counts the cluster's keys and bytes by asking one owner of each partition.
type usageCollector struct {
	*reportCollector
	members []MemberStatus
	tally   *usage.Tally
	part    usage.QueryResult
}

// MeasureKeyUsage counts or estimates the cluster's keys and their sizes, as q specifies. It includes only the keys that
// reader may read.
func (in *Inspector) MeasureKeyUsage(ctx context.Context, reader activity.AllowedKeyPrefixes, q usage.Query) (usage.QueryResult, error) {
	if err := q.Validate(); err != nil {
		return usage.QueryResult{}, err
	}
	for attempt := 1; ; attempt++ {
		base, err := in.newReportCollector(ctx, reader)
		if err != nil {
			return usage.QueryResult{}, err
		}
		s := usageCollector{reportCollector: base, tally: usage.NewTally(q)}
		s.collectCounts(q)
		if !slices.Contains(s.failed, errs.Stale) || attempt == maxUsageAttempts {
			return s.part, run.TranslateContextErr(ctx)
		}
		// Partitions have moved during the count, so repeat it with their new owners.
		deadline := time.Now().Add(s.fitTimeoutToDeadline(reportTimeout))
		if err := in.cluster.AwaitEpoch(ctx, s.view.Number+1, deadline); err != nil {
			return s.part, run.TranslateContextErr(ctx)
		}
	}
}

// collectCounts collects the members' counts for q, and stores the result in s.part.
func (s *usageCollector) collectCounts(q usage.Query) {
	// Probe all members first, to avoid assigning work to those that hang or lack data.
	probes := s.askAllMembers(kindUsage, statusTimeout)
	s.members, _, _ = s.in.PollMemberStatuses(s.ctx, s.view)
	for _, await := range probes {
		await()
	}
	if q.Exact {
		s.countExactly(q)
	} else {
		s.estimateBySampling(q)
	}
	s.part.Counts = s.tally.Counts()
	s.part.Scope = s.scopeOfReport()
}

// canMemberCountPartition reports whether the member can count the keys of the partition: no request to the member has
// failed, and it has lost none of the partition's data.
func (s *usageCollector) canMemberCountPartition(memberIndex int32, partition int) bool {
	return s.failed[memberIndex] == nil && !s.members[memberIndex].IncompletePartitions().Has(partition)
}

// isReplicaUpToDate reports whether the member seems to have all acknowledged writes of the partition.
func (s *usageCollector) isReplicaUpToDate(memberIndex int32, partition int) bool {
	m := &s.members[memberIndex]
	n := &s.view.Nodes[memberIndex]
	return m.countsForQuorum(partition) && m.pendingHints == 0 && !ring.Set(m.reply.Needed).Has(partition) && !n.Degraded && !n.SlowSyncs
}

// chooseOwnerToCountKeys returns the index of the member that should count the partition's keys, or -1 if none can.
// It favors owners that are up to date, and then those in this data centre. The preferred argument is the index of
// the member that wins a tie, or -1.
func (s *usageCollector) chooseOwnerToCountKeys(partition, preferred int) (memberIndex int) {
	best := -1
	bestRank := 0
	for _, i := range s.view.Ring.Owners(partition) {
		rank := 1
		if int(i) == preferred {
			rank++
		}
		if s.view.Nodes[i].Near {
			rank += 2
		}
		if s.isReplicaUpToDate(i, partition) {
			rank += 4
		}
		if s.canMemberCountPartition(i, partition) && rank > bestRank {
			best = int(i)
			bestRank = rank
		}
	}
	return best
}

func (s *usageCollector) askForUsage(memberIndex int, q usage.Query, partitions []int) (awaitReply func() reportReply) {
	readTime := min(usageTime, s.fitTimeoutToDeadline(usageTimeout)/2)
	return s.askMember(memberIndex, reportRequest{Kind: kindUsage, Usage: q, Partitions: partitions, Time: readTime}, usageTimeout)
}

func (s *usageCollector) recordUncountedPartition() {
	s.part.Uncovered += 1 / float64(s.view.Ring.Partitions())
}

// estimateBySampling has the members sample their partitions concurrently, and reassigns the partitions of those that fail.
func (s *usageCollector) estimateBySampling(q usage.Query) {
	counted := make([]bool, s.view.Ring.Partitions())
	for retry := true; retry; {
		assigned := make([][]int, len(s.members))
		for p := range counted {
			if i := s.chooseOwnerToCountKeys(p, -1); i >= 0 && !counted[p] {
				assigned[i] = append(assigned[i], p)
			}
		}
		replies := make([]func() reportReply, len(assigned))
		for i, partitions := range assigned {
			if len(partitions) > 0 {
				replies[i] = s.askForUsage(i, q, partitions)
			}
		}
		retry = false
		for i, await := range replies {
			if await == nil {
				continue
			}
			part := await().Usage
			s.tally.Merge(part.Counts, 1)
			s.part.Sampled = s.part.Sampled || part.Sampled
			for _, p := range assigned[i] {
				counted[p] = s.failed[i] == nil
			}
			retry = retry || (s.failed[i] != nil && s.ctx.Err() == nil)
		}
	}
	for _, done := range counted {
		if !done {
			s.recordUncountedPartition()
		}
	}
}

// countExactly counts the keys in token order, starting at the token q.From, and stops after about usageTime. Only
// one member reads at a time, which limits the load on the cluster.
func (s *usageCollector) countExactly(q usage.Query) {
	r := s.view.Ring
	until := time.Now().Add(min(usageTime, s.fitTimeoutToDeadline(usageTimeout)/2))
	for s.ctx.Err() == nil {
		first := r.Partition(q.From)
		i := s.chooseOwnerToCountKeys(first, int(s.view.Self))
		if i < 0 {
			s.recordUncountedPartition()
			_, last := r.Range(first)
			q.From = last + 1
		} else {
			var partitions []int
			for p := first; p < r.Partitions() && s.chooseOwnerToCountKeys(p, i) == i; p++ {
				partitions = append(partitions, p)
			}
			part := s.askForUsage(i, q, partitions)().Usage
			if s.failed[i] != nil {
				continue
			}
			s.tally.Merge(part.Counts, 1)
			q.From = part.Next
		}
		s.part.Next = q.From
		if q.From == 0 || time.Since(until) > 0 || s.tally.IsResultPageFull() {
			return
		}
	}
}
