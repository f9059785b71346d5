package coord

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/group"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/coord/owner"
	"example.com/kvstore/internal/room"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
)

const (
	// maxPagePartitions bounds the partitions of one page.
	maxPagePartitions = 512
	// pageCopies are the pages of two owners, and what is joined of them.
	pageCopies = 3
	// firstPageWait is how long a scan waits for a page, which may be a megabyte, before it
	// asks other owners. Each time that happens the wait grows by pageWaitFactor, so that few
	// pages are asked for in vain if all owners are slow.
	firstPageWait, pageWaitFactor = 5 * cluster.HedgeAfter, 4
)

// A Scan reads all keys in the order of their tokens, a page at a time.
type Scan struct {
	coord *Coordinator

	level   Level
	detail  owner.Detail
	packing Packing
	prefix  string // of the keys, for the owners
	name    string // the prefix of the names, which is the end of prefix
	after   string // all keys up to this one have been given
	lo      uint64 // where the next page begins
	end     uint64 // the last token that may have the prefix
	span    int    // how many partitions it may have
	wait    time.Duration
	short   bool // the next page is to be short
	// strikes counts, by UID, how often an owner has failed or kept the scan waiting.
	strikes map[uint64]int
	// older has the UIDs of the owners that do not know owner.OpScanKeys.
	older map[uint64]bool
}

// A Query says what a scan gives.
type Query struct {
	// Prefix is what the keys begin with. With that of a group the scan looks at the group's tokens only.
	Prefix string
	// NamePrefix is what the names in that group begin with.
	NamePrefix string
	// After is the key behind which the scan begins, unless it is "".
	After string
	// Detail says how the records are abridged.
	Detail owner.Detail
	// Packing is that of the keys and values of each page.
	Packing Packing
	// ShortStart makes the first page of a group short, for a caller that may want only a few items.
	ShortStart bool
}

// NewScan begins a scan.
func (c *Coordinator) NewScan(level Level, q Query) *Scan {
	s := &Scan{coord: c, level: level, detail: q.Detail, packing: q.Packing, after: q.After, span: maxPagePartitions, wait: firstPageWait}
	s.prefix = q.Prefix + q.NamePrefix
	s.name = q.NamePrefix
	s.strikes = map[uint64]int{}
	s.older = map[uint64]bool{}
	s.lo, s.end = group.TokenRange(q.Prefix)
	s.end = min(s.end, store.LastToken)
	s.short = q.ShortStart && s.end-s.lo <= math.MaxUint32 // Only a group has so few tokens.
	if q.After != "" {
		s.lo = max(s.lo, ring.Token(q.After))
	}
	return s
}

// Detail is that of the scan's Query.
func (s *Scan) Detail() owner.Detail { return s.detail }

// Page reads the next records, tombstones among them, and reports whether there are more. That
// may be so after DataLoss too, which skips a partition. The values are the caller's own, and
// take the place of the last page in the room.Claim of ctx, if there is one. FreePage should follow.
func (s *Scan) Page(ctx context.Context) (records []Scanned, more bool, err error) {
	f, claim := Failure{Op: OpScan, Key: s.after, Level: s.level}, room.Of(ctx)
	deadline, err := s.coord.life.Deadline(ctx)
	if err == nil {
		err = claim.Reserve(ctx, deadline, pageCopies*(owner.PageBytes+s.coord.cfg.MaxValueBytes))
	}
	if err != nil {
		return nil, false, f.Because(err)
	}
	if s.lo > s.end { // it was to go on behind its group
		return nil, false, nil
	}
	records, more, err = s.readPage(ctx, f, deadline)
	s.short = false
	if s.name != "" {
		records = slices.DeleteFunc(records, func(r Scanned) bool { return !group.NameHasPrefix(r.Key, s.name) })
	}
	size := 0
	for i := range records {
		size += len(records[i].Key) + RoomFor(&records[i].Record)
	}
	claim.Keep(size)
	return records, more, err
}

func (s *Scan) readPage(ctx context.Context, f Failure, deadline time.Time) (records []Scanned, more bool, err error) {
	failed := map[uint64]error{} // by UID: these are not asked for this page again
	for range MaxAttempts + 2*replica.MaxOwners {
		v, err := s.coord.Readable(ctx, s.level, deadline)
		err = cmp.Or(err, s.coord.cluster.CheckTime()) // A scan is never handed over to a node with a better clock.
		if err != nil {
			return nil, false, f.Because(err)
		}
		p := v.Ring.Partition(s.lo)
		chosen, spare, tooFew := s.chooseOwners(v, p, failed, &f)
		switch {
		case tooFew != nil && len(failed) > 0 && s.span > 1:
			s.span = 1 // perhaps they failed because of a later partition
			clear(failed)
			continue
		case errors.Is(tooFew, errs.DataLoss):
			_, hi := v.Tokens(p)
			s.advance(hi, nil)
			return nil, s.lo <= s.end, tooFew
		case len(chosen) == 0:
			return nil, false, tooFew
		}
		tr := s.rangeAt(v, s.lo, p+s.span, chosen, failed)
		start := run.Now()
		until := deadline
		if spare && defences.SpareReads {
			until = run.Earlier(deadline, start.Add(s.wait))
		}
		s.requestPages(v, []*tokenRange{tr}, nil, deadline)
		pages, answers := tr.awaitPages(ctx, until)
		if len(pages) < len(chosen) {
			tr.shrinkPages(answers)
			f.Received, f.Replicas = len(pages), ReplicaErrors(chosen, answers, start)
			if !hasTime(ctx, deadline) {
				return nil, false, f.Because(WaitError(ctx, replica.Pending))
			}
			if slices.ContainsFunc(answers, func(a Answer) bool { return a.Err == errs.Stale }) {
				err := s.coord.cluster.FollowEpoch(ctx, v.Number+1, deadline)
				if err == nil {
					clear(failed)
					continue
				}
			}
			s.noteFailedOwners(chosen, answers, failed)
			continue
		}
		if tooFew != nil {
			return nil, false, tooFew
		}
		filled := s.pageFraction(pages)
		records, last, err := s.mergeAndRepair(ctx, tr, pages)
		if errors.Is(err, errs.DataLoss) {
			continue // it was found just now, and the next pages will end before it
		} else if err != nil {
			return nil, false, err
		}
		s.advance(tr.hi, last)
		if last == nil {
			records = s.readAhead(ctx, records, tr.lo, filled, start, deadline)
		}
		s.span = min(2*s.span, maxPagePartitions)
		return records, s.lo <= s.end, nil
	}
	return nil, false, f.Because(fmt.Errorf("%w: owners failed again and again", errs.Timeout))
}

// advance goes on behind the key last or, if that is nil, behind the token hi.
func (s *Scan) advance(hi uint64, last []byte) {
	if last == nil {
		s.lo = hi + 1
	} else {
		s.after, s.lo = string(last), ring.Token(string(last))
	}
}

// noteFailedOwners notes who gave no page: those that failed are not asked for it again, unless they only have to be
// asked for whole values.
func (s *Scan) noteFailedOwners(chosen []cluster.Target, answers []Answer, failed map[uint64]error) {
	waited := false
	for i, a := range answers {
		if !a.Done {
			waited = true
			chosen[i].NoteListing(run.Now(), s.wait)
		} else if a.Err == errs.Older {
			s.older[chosen[i].UID] = true
			continue
		} else if a.Err != nil {
			failed[chosen[i].UID] = a.Err
		} else {
			continue
		}
		s.strikes[chosen[i].UID]++
	}
	if waited {
		s.wait *= pageWaitFactor
		s.coord.Counts.SpareReads.Add(1)
	}
}

// chooseOwners gives the owners of partition p to ask: no more than the level needs, those with the
// fewest strikes and stalls and with room, in an order that is the same for partitions with the same owners. spare says
// that there are others. If too few are left and all the rest are damaged it gives those that
// are left along with the error, since it matters whether any of them has a good copy.
func (s *Scan) chooseOwners(v *cluster.View, p int, failed map[uint64]error, f *Failure) (chosen []cluster.Target, spare bool, err error) {
	f.stranded = s.coord.Stranded(f.Level)
	targets, need, err := chooseTargets(v, p, f, nil)
	if err != nil {
		return nil, false, err
	}
	var out uint64 // targets that are not asked
	order := make([]int, len(targets))
	replicas := make([]ReplicaError, len(targets))
	for i, t := range targets {
		order[i], replicas[i] = i, ReplicaError{Node: t.ID, Err: failed[t.UID]}
		if t.Down {
			replicas[i].Err = errs.Down
		}
		if replicas[i].Err != nil {
			out |= 1 << i
		}
	}
	if !need.Possible(out, len(targets)) {
		f.Replicas = replicas
		err = f.Because(errs.Partial)
		if slices.ContainsFunc(replicas, func(r ReplicaError) bool { return r.Err != nil && !errors.Is(r.Err, errs.Damaged) }) {
			return nil, false, err
		}
	}
	slices.SortFunc(order, func(i, j int) int {
		a := &targets[i]
		b := &targets[j]
		return cmp.Or(cmp.Compare(s.strikes[a.UID], s.strikes[b.UID]), cmp.Compare(JointRank(a), JointRank(b)),
			cmp.Compare(scanRank(a), scanRank(b)), a.CompareStalls(b), strings.Compare(a.ID, b.ID))
	})
	for _, i := range slices.Backward(order) {
		if out>>i&1 == 0 && need.Possible(out|1<<i, len(targets)) {
			out |= 1 << i
			spare = true
		}
	}
	for _, i := range order {
		if out>>i&1 == 0 {
			chosen = append(chosen, targets[i])
		}
	}
	return chosen, spare, err
}

// scanRank is Target.Rank, in which an owner with a full volume follows the near ones. It may lack many values, each of
// which would be read again.
func scanRank(t *cluster.Target) int {
	const near = 1
	if t.Full && t.Rank() <= near {
		return 2*near + 1
	}
	return 2 * t.Rank()
}

// rangeAt gives the run of partitions for which the same owners are chosen, from the token lo and before
// the partition end.
func (s *Scan) rangeAt(v *cluster.View, lo uint64, end int, chosen []cluster.Target, failed map[uint64]error) *tokenRange {
	first := v.Ring.Partition(lo)
	hasSameChoice := func(p int) bool {
		f := Failure{Op: OpScan, Level: s.level}
		other, _, err := s.chooseOwners(v, p, failed, &f)
		return err == nil && slices.EqualFunc(chosen, other, func(a, b cluster.Target) bool { return a.UID == b.UID && a.Incoming == b.Incoming })
	}
	end = min(end, v.Ring.Partition(s.end)+1)
	next := first + 1
	for next < end && (sameOwners(v, first, next) || hasSameChoice(next)) {
		next++
	}
	_, hi := v.Ring.Range(next - 1)
	return &tokenRange{lo: lo, hi: min(hi, s.end), owners: chosen}
}

// Position is where the next page begins: behind a key, and not before a token.
func (s *Scan) Position() (after string, token uint64) { return s.after, s.lo }

// Resume has a new scan, which was given the key of a Position, go on at its token.
func (s *Scan) Resume(token uint64) { s.lo = max(s.lo, token) }

// With more nodes than replicas the owners change every few partitions, so most ranges fill only a small
// part of a page. A page therefore goes on with the ranges behind its first one, and asks for many at
// once. Tokens are hashes, so what it has read predicts how many will fit.

const (
	// readAheadGrowth is how many times as many tokens as it has read a page asks for at once.
	readAheadGrowth = 32
	// readAheadFill is the share of a page that it aims at. The rest allows for a wrong prediction.
	readAheadFill = 0.75
	// readAheadBytes bounds the answers that it holds at once. Further ones are dropped.
	readAheadBytes = pageCopies * owner.PageBytes
	// An owner does not tell how many keys it has passed over for a prefix. So that the work of a page stays
	// bounded, a range with any key counts as this share of a page at least.
	minPrefixedFraction = 1.0 / 64
)

// readAhead adds further ranges to the records of a page, whose first range had the tokens from first
// up to s.lo and filled a share of it. It stops at the first trouble, which the next page then deals with.
func (s *Scan) readAhead(ctx context.Context, records []Scanned, first uint64, filled float64, began, deadline time.Time) []Scanned {
	// The first range has shown how long owners take. The page has to arrive well before its deadline.
	wait, end := max(s.wait, pageWaitFactor*run.Since(began)), began.Add(deadline.Sub(began)/2)
	for s.lo <= s.end && filled < readAheadFill && run.Now().Before(end) {
		v := s.coord.cluster.View()
		reach := float64(s.lo-first) * min(readAheadGrowth, (readAheadFill-filled)/filled)
		wave := s.planReadAhead(v, v.Ring.Partition(first)+s.span, reach)
		if len(wave) == 0 {
			break
		}
		budget := new(atomic.Int64)
		budget.Store(readAheadBytes)
		defer budget.Store(0) // local reads that have not begun are given up
		s.requestPages(v, wave, budget, deadline)
		until := run.Earlier(end, run.Now().Add(wait))
		for _, tr := range wave {
			pages, _ := tr.awaitPages(ctx, until)
			if len(pages) < len(tr.owners) || filled >= 1 || !run.Now().Before(end) {
				return records
			}
			filled += s.pageFraction(pages)
			got, last, err := s.mergeAndRepair(ctx, tr, pages)
			if err != nil {
				return records
			}
			records = append(records, got...)
			FreePage(got)
			s.advance(tr.hi, last)
			if last != nil {
				return records
			}
		}
	}
	return records
}

// planReadAhead gives the ranges that lie wholly within reach tokens of s.lo, and before the partition end.
func (s *Scan) planReadAhead(v *cluster.View, end int, reach float64) (wave []*tokenRange) {
	for lo := s.lo; lo <= s.end && v.Ring.Partition(lo) < end; {
		f := Failure{Op: OpScan, Level: s.level}
		chosen, _, err := s.chooseOwners(v, v.Ring.Partition(lo), nil, &f)
		if err != nil {
			break
		}
		tr := s.rangeAt(v, lo, end, chosen, nil)
		if float64(tr.hi-s.lo) > reach {
			break
		}
		wave = append(wave, tr)
		lo = tr.hi + 1
	}
	return wave
}

// pageFraction is the share of a page that the owners' answers for one range fill.
func (s *Scan) pageFraction(pages []page) (share float64) {
	for _, p := range pages {
		share = max(share, float64(p.bytes)/float64(p.maxBytes), float64(len(p.Records))/owner.PageRecords)
		if s.prefix != "" && len(p.Last) > 0 {
			share = max(share, minPrefixedFraction)
		}
	}
	return share
}
