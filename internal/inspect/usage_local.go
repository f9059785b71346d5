package inspect

import (
	"cmp"
	"context"
	"math"
	"math/bits"
	"time"
	"unsafe"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/coord/siblings"
	"example.com/kvstore/internal/monitor/activity"
	"example.com/kvstore/internal/monitor/usage"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
	"example.com/kvstore/report"
	"example.com/kvstore/ring"
)

const (
	// maxUsageReaders limits the number of concurrent usage scans on a node. Each scan takes a CPU core and a few
	// megabytes of memory.
	maxUsageReaders = 2
	// clockCheckBytes is the number of bytes that countExactly reads between checks of its deadline.
	clockCheckBytes = 16 << 10
	// groupCheckRecords limits the records that are read to verify the estimated size of one key group.
	groupCheckRecords = 512
	// groupCheckBytes limits the bytes that are read to verify the estimated size of one key group.
	groupCheckBytes = 1 << 20
)

// A localKeyCounter counts this node's records for one request.
type localKeyCounter struct {
	*reportRequest
	engine store.Reader
	ring   *ring.Ring
	now    time.Time // decides which values have expired
}

// measureLocalUsage counts or samples this node's copies of the partitions in q.
func (in *Inspector) measureLocalUsage(q *reportRequest, deadline time.Time) (part usage.QueryResult, err error) {
	if len(q.Partitions) == 0 {
		return part, nil
	}
	ctx, cancel := context.WithDeadline(in.life.Context(), deadline)
	defer cancel()
	if in.usageReaders.LockWithDeadline(ctx, run.Forever) != nil {
		return part, errs.Overloaded
	}
	defer in.usageReaders.Unlock()
	// Shorten the scan if the request has waited long for its turn, so that the reply still meets the deadline.
	q.Time = min(q.Time, time.Until(deadline)/2)
	r := localKeyCounter{q, in.store.Engine(), in.store.Place().Ring, in.cluster.Time()}
	var moveChecks []func() error
	for _, p := range q.Partitions {
		if p >= r.ring.Partitions() {
			return part, errs.NotOwner
		}
		moveChecks = append(moveChecks, in.store.DetectMovesDuringScan(r.ring.Range(p)))
		if status := in.store.Place().Admit(q.Epoch, p); status != replica.OK {
			return part, errs.FromStatus(status)
		}
	}
	if q.Usage.Exact {
		part, err = r.countExactly(ctx)
	} else {
		part, err = r.estimateBySampling(ctx, deadline)
	}
	if err != nil && ctx.Err() != nil {
		return part, errs.Overloaded
	}
	if err != nil {
		return part, errs.FromEngine(err)
	}
	for _, check := range moveChecks {
		err = cmp.Or(err, check())
	}
	return part, err
}

// tokenRanges yields the token ranges of the request's partitions, without the node's system keys.
func (r *localKeyCounter) tokenRanges(yield func(lo, hi uint64) bool) {
	for _, p := range r.Partitions {
		lo, hi := r.ring.Range(p)
		if !yield(lo, min(hi, store.LastToken)) {
			return
		}
	}
}

func (r *localKeyCounter) estimateBySampling(ctx context.Context, deadline time.Time) (part usage.QueryResult, err error) {
	total := usage.NewTally(r.Usage)
	stratum := usage.NewTally(r.Usage)
	err = r.engine.Sample(ctx, lsm.Sample{
		Ranges:  r.tokenRanges,
		Time:    r.Time,
		MaxTime: time.Until(deadline) * 2 / 3,
		Visit: func(rec *lsm.Record, weight int64) {
			r.addIfLive(stratum, rec, weight)
			part.Sampled = part.Sampled || weight > 1
		},
		EndStratum: func(scale float64) {
			total.Merge(stratum.Counts(), scale)
			stratum = usage.NewTally(r.Usage)
			part.Sampled = part.Sampled || scale > 1
		},
	})
	if err != nil {
		return part, err
	}
	if part.Sampled {
		until := time.Now().Add(r.Time / 3)
		total.RefineKeyGroupSizeEstimates(func(g usage.KeyGroupSize) report.Size { return r.refineGroupSize(g, until) })
	}
	part.Counts = total.Counts()
	return part, nil
}

// refineGroupSize corrects the sampled size of a key group by reading the group's first records. Sampling
// overstates small groups: if one record in 1,000 is sampled, a group of three keys that is hit appears to have
// 1,000. If time has run out or the read fails, the sampled size is returned unchanged.
func (r *localKeyCounter) refineGroupSize(g usage.KeyGroupSize, until time.Time) report.Size {
	if time.Since(until) > 0 {
		return g.Size
	}
	tally := usage.NewTally(usage.Query{Prefix: g.Group})
	first := uint64(g.Range) << 32
	var records, bytes int
	for rec, err := range r.engine.Scan(first, first|math.MaxUint32) {
		if err != nil {
			return g.Size
		}
		if records == groupCheckRecords || bytes > groupCheckBytes {
			// The key group is too large to read in full. Its keys are spread evenly over its token range, so
			// extrapolate from the part read so far. Extrapolation may miss a few large values. Use it only if it
			// shows that sampling clearly overestimated the number of keys.
			read := tally.Counts().Total
			size := usage.ScaleSize(read, (1<<32)/float64(rec.Token-first+1))
			standardError := float64(size.Keys) / math.Sqrt(float64(read.Keys))
			if read.Keys > 0 && float64(g.Keys-size.Keys) > 6*standardError {
				return size
			}
			return g.Size
		}
		records++
		bytes += len(rec.Key) + len(rec.Value)
		r.addIfLive(tally, &rec, 1)
	}
	return tally.Counts().Total
}

// countExactly counts the live keys, starting at the token r.Usage.From, until time runs out or the reply is full.
// The request's partitions must be adjacent.
func (r *localKeyCounter) countExactly(ctx context.Context) (part usage.QueryResult, err error) {
	tally := usage.NewTally(r.Usage)
	until := time.Now().Add(r.Time)
	_, end := r.ring.Range(r.Partitions[len(r.Partitions)-1])
	part.Next = end + 1 // This wraps to 0 after the last partition.
	previous := r.Usage.From
	unchecked := 0
	for rec, err := range r.engine.Scan(r.Usage.From, min(end, store.LastToken)) {
		if err != nil {
			return part, err
		}
		if unchecked >= clockCheckBytes && rec.Token != previous {
			unchecked = 0
			// Decide whether to stop here. The client receives the stopping point as its cursor. A key's token
			// (hash) could leak information to a client without access to that key. The stopping point is therefore
			// the number between the last two tokens that has the most trailing zeros.
			//
			// Allow extra time to finish a key group. Stopping inside it would reveal the token bits that its keys
			// share.
			overdue := time.Since(until)
			inGroup := rec.Token>>32 == previous>>32
			if inGroup {
				overdue -= r.Time / 4
			}
			if overdue > 0 || (tally.IsResultPageFull() && !inGroup) || ctx.Err() != nil {
				part.Next = tokenWithMostTrailingZeros(previous, rec.Token)
				break
			}
		}
		previous = rec.Token
		unchecked += len(rec.Key) + len(rec.Value)
		r.addIfLive(tally, &rec, 1)
	}
	part.Counts = tally.Counts()
	return part, nil
}

// tokenWithMostTrailingZeros returns the token in (lo, hi] that has the most trailing zero bits.
func tokenWithMostTrailingZeros(lo, hi uint64) uint64 { return hi &^ (1<<(bits.Len64(lo^hi)-1) - 1) }

// addIfLive adds a record to tally if the caller may read it and it is neither deleted nor expired. The record's
// size includes all its live siblings.
func (r *localKeyCounter) addIfLive(tally *usage.Tally, stored *lsm.Record, weight int64) {
	name := activity.DisplayNameOfKey(unsafe.String(unsafe.SliceData(stored.Key), len(stored.Key)))
	if !r.Reader.Allows(name) {
		return
	}
	rec := store.ToReplicaRecord(*stored)
	if !rec.Causal && !rec.Dot.Strong() {
		if !rec.Tombstone && !rec.Expired(r.now.UnixMilli()) {
			tally.Add(stored.Token, name, int64(len(stored.Key)+len(rec.Value)), weight)
		}
		return
	}
	set, err := rec.Set()
	if err != nil {
		// Skip a record that cannot be decoded, because reads cannot return it either.
		return
	}
	bytes := len(stored.Key)
	live := siblings.LiveValues(set, r.now)
	for _, s := range live {
		bytes += len(s.Value)
	}
	if len(live) > 0 {
		tally.Add(stored.Token, name, int64(bytes), weight)
	}
}
