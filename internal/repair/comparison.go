package repair

import (
	"bytes"
	"cmp"
	"context"
	"iter"
	"math"
	"slices"
	"time"

	"example.com/kvstore/internal/base/defences"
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
	// maxSnapshotRecords bounds the records of one snapshot, which take 24 bytes each and as much
	// again in the tree. A range that has more is shortened.
	maxSnapshotRecords = 1 << 17
	// A scan rests after every recordsPerPause records.
	recordsPerPause = 256
	// It looks at the clock then, and after every bytesPerClockCheck: large records may come from a slow disk.
	bytesPerClockCheck = 32 << 10
	// recoveryCutoff leaves out no record, and tells the other side that the comparison is for a heal.
	// roundMergeCutoff does the same for a round.
	recoveryCutoff, roundMergeCutoff = math.MaxUint64 - 1, math.MaxUint64
	// lookupsPerPause is how many single tokens are read between pauses.
	lookupsPerPause = 32
	// While clients are at work, a routine comparison spans at most maxRoutineTokens, and works on one
	// message for at most MaxRequest/routineTimeDivisor. What is overwritten between the scans of
	// the two sides shows up as a difference, so the scans had better be short.
	maxRoutineTokens, routineTimeDivisor = 1 << 60, 40
)

// A comparison is what two owners compare in one exchange. Each side has its own.
type comparison struct {
	repair *Repair
	merkle.Range
	view         *cluster.View
	asked        ring.Set // the partitions that were asked for
	partitions   ring.Set // those of them that take part
	cutoff       uint64   // newer records are left out
	aboveHorizon bool     // and so are those behind the horizons
	// horizons are, by partition, the lower of the two sides' horizons; ownHorizons are this
	// node's when the exchange began.
	horizons, ownHorizons []vclock.Dot
	// incomplete are the partitions of which this node lost data, or nil. With salvage (Rest
	// in the message) what is left of them is compared; otherwise they are left out.
	incomplete ring.Set
	salvage    bool
	// routine says that nobody waits for the exchange and that others will follow. It is Patient in
	// the message.
	routine bool
}

// selectPartitions decides which partitions are compared with the member uid: those named, or all that
// both own if named is empty. A named one that cannot be compared is an error.
func (c *comparison) selectPartitions(uid uint64, named ring.Set) error {
	c.horizons = c.repair.store.Horizons.Dots()
	c.ownHorizons = slices.Clone(c.horizons)
	c.incomplete = c.repair.store.Damage.Incomplete()
	c.partitions = c.view.Shared(uid)
	if len(named) > 0 {
		c.partitions = c.partitions.Intersect(named)
		if c.partitions.Len() < named.Len() {
			return errs.NotOwner
		}
	}
	c.asked = c.partitions
	if !c.salvage {
		c.partitions = c.partitions.Without(c.incomplete)
		if named.Overlaps(c.incomplete) {
			return errs.Damaged
		}
	}
	return nil
}

// encodeHorizons is the form in which horizons are sent. No version looks at those of partitions that were not
// asked for, so these continue the run before them. The partitions of one round then make one run.
func (c *comparison) encodeHorizons(horizons []vclock.Dot) []replica.FloorRun {
	toSend := make([]vclock.Dot, len(horizons))
	var horizon vclock.Dot
	for p := range toSend {
		if c.asked.Has(p) {
			horizon = horizons[p]
		}
		toSend[p] = horizon
	}
	return replica.FloorRuns(toSend)
}

// checkStaleDirectory fails if the other side has a horizon above this node's closed timestamp: then
// its directory is an older copy of itself (rule: older-copy).
func (c *comparison) checkStaleDirectory(theirs []vclock.Dot) error {
	if !c.repair.store.Horizons.AboveClosed(c.partitions, theirs) {
		return nil
	}
	_ = c.repair.store.Damage.MarkOlderCopy("another owner's horizon is above what this node has promised")
	return errs.Damaged
}

// horizonUnmoved reports whether the horizon of partition p is what it was at the beginning.
// If so, nothing that the other side held then can have been purged here since.
func (c *comparison) horizonUnmoved(p int) bool {
	return c.repair.store.Horizons.Dot(p) == c.ownHorizons[p] || !defences.ClosedStamp
}

// pacingJob is what the comparison is paced as. Both sides find the same.
func (c *comparison) pacingJob() pace.Job {
	switch {
	case c.routine:
		return pace.Routine
	case c.cutoff == recoveryCutoff:
		return pace.Heal
	case c.cutoff == roundMergeCutoff:
		return pace.Round
	case c.aboveHorizon:
		return pace.CatchUp
	}
	return pace.Verify
}

// reportHorizonLag tells the scheduler, for a merge, how long ago the horizon last rose. What the merge has to read
// has been growing since.
func (c *comparison) reportHorizonLag() {
	if c.pacingJob() == pace.Round {
		due := vclock.StampTime(c.repair.store.Clock.In(-c.repair.life.MaxRequest - c.repair.life.MaxClockOffset))
		c.repair.store.Throttle.Owes(pace.Round, due.Sub(vclock.StampTime(c.lowestHorizon().Stamp)))
	}
}

// workDeadline is when the work on one message ends. The rest goes into the next one.
func (c *comparison) workDeadline() time.Time {
	if c.routine && c.repair.store.Throttle.Busy() {
		return run.Now().Add(c.repair.life.MaxRequest / routineTimeDivisor)
	}
	return run.Now().Add(c.repair.life.MaxRequest / 4)
}

// yield rests after work that began at *since, and resets that. The other side waits meanwhile, so a rest
// after a slow read must not use up its request.
func (c *comparison) yield(ctx context.Context, since *time.Time) error {
	err := run.Pause(ctx, min(c.repair.store.Throttle.Rest(c.pacingJob(), run.Since(*since)), c.repair.life.MaxRequest/8))
	*since = run.Now()
	return err
}

// scan gives the local records of the range, from the tables that have dots above a horizon. It skips
// partitions that this node holds and that do not take part; a group may be a small part of them.
func (c *comparison) scan(horizon vclock.Dot) iter.Seq2[lsm.Record, error] {
	engine := c.repair.store.Engine()
	hi := min(c.Hi, store.LastToken)
	read, skipped := engine.SalvageAbove, c.view.Held.Without(c.partitions)
	if !c.salvage {
		read, skipped = engine.ScanAbove, skipped.Union(c.incomplete)
	}
	return func(yield func(lsm.Record, error) bool) { // one scan for each run of partitions
		for p, last := c.view.Ring.Partition(c.Lo), c.view.Ring.Partition(hi); p <= last; p++ {
			if !c.partitions.Has(p) {
				continue
			}
			from, _ := c.view.Tokens(p)
			for p < last && !skipped.Has(p+1) {
				p++
			}
			_, to := c.view.Tokens(p)
			for rec, err := range read(max(from, c.Lo), min(to, hi), horizon) {
				if !yield(rec, err) {
					return
				}
			}
		}
	}
}

// lowestHorizon is the dot up to which no record takes part.
func (c *comparison) lowestHorizon() vclock.Dot {
	if !c.aboveHorizon {
		return vclock.Dot{}
	}
	lowest := store.HorizonDot(math.MaxUint64)
	for p := range c.partitions.All() {
		if c.horizons[p].Less(lowest) {
			lowest = c.horizons[p]
		}
	}
	return lowest
}

// takeSnapshot scans the local records. If there are more than maxSnapshotRecords, or more than can be
// read in time, it lowers c.Hi. read is how many it looked at.
func (c *comparison) takeSnapshot(ctx context.Context) (s digestSnapshot, read int, err error) {
	horizon := c.lowestHorizon()
	since := run.Now()
	until := c.workDeadline()
	var last uint64 // the token of the record before
	if c.routine && c.repair.store.Throttle.Busy() && c.Hi-c.Lo > maxRoutineTokens {
		c.Hi = c.Lo + maxRoutineTokens
	}
	c.reportHorizonLag()
	now := since
	unclocked := 0
	for rec, err := range c.scan(horizon) {
		if err != nil {
			return nil, read, errs.FromEngine(err)
		}
		unclocked += len(rec.Value)
		if unclocked >= bytesPerClockCheck {
			now = run.Now()
			unclocked = 0
		}
		// A range ends between two tokens, since the records of one token are compared together.
		full := now.After(until) || len(s) >= maxSnapshotRecords
		atNewToken := read > 0 && last < rec.Token
		if full && atNewToken {
			c.Hi = last
			break
		}
		read++
		if read%recordsPerPause == 0 {
			if err := c.yield(ctx, &since); err != nil {
				return nil, read, err
			}
			now = since
		}
		last = rec.Token
		r := replica.KeyRecord{Key: rec.Key, Record: store.Record(rec)}
		if !c.includesRecord(&rec, &r.Record) {
			continue
		}
		if r.Causal && !horizon.IsZero() { // The record may have siblings in the tables that the scan has skipped.
			whole, err := c.readFullRecord(rec)
			if err != nil {
				return nil, read, err
			}
			if whole.Found() {
				r.Record = whole
			}
		}
		s = append(s, merkleLeaf{rec.Token, r.Digest()})
	}
	return s, read, nil
}

// includesRecord reports whether a scanned record belongs in the snapshot. r is the replicas' form of rec.
func (c *comparison) includesRecord(rec *lsm.Record, r *replica.Record) bool {
	p := c.view.Ring.Partition(rec.Token)
	if !c.partitions.Has(p) {
		return false
	}
	afterCut := rec.Min.Stamp > c.cutoff
	provenEqual := c.aboveHorizon && !c.horizons[p].Less(rec.Max)
	if afterCut || provenEqual {
		return false
	}
	// What either side may have purged must not count as a difference.
	return !r.Gone(c.horizons[p].Stamp)
}

// readFullRecord reads the key of rec from all tables.
func (c *comparison) readFullRecord(rec lsm.Record) (replica.Record, error) {
	if !c.salvage {
		own, err := c.repair.store.Read(rec.Key)
		return own.Record, err
	}
	own, err := c.readToken(rec.Token)
	if i := slices.IndexFunc(own, func(r replica.KeyRecord) bool { return bytes.Equal(r.Key, rec.Key) }); i >= 0 {
		return own[i].Record, nil
	}
	return replica.Record{}, err
}

// readToken reads what this node holds at a token now, but for what may have been purged.
func (c *comparison) readToken(token uint64) (own []replica.KeyRecord, err error) {
	p := c.view.Ring.Partition(token)
	if token > store.LastToken || !c.partitions.Has(p) {
		return nil, nil
	}
	scan := c.repair.store.Engine().Scan
	if c.salvage {
		scan = c.repair.store.Engine().Salvage
	}
	for rec, err := range scan(token, token) {
		if err != nil {
			return nil, errs.FromEngine(err)
		}
		if r := store.Record(rec); !r.Gone(c.horizons[p].Stamp) {
			r.Value = bytes.Clone(r.Value)
			own = append(own, replica.KeyRecord{Key: bytes.Clone(rec.Key), Record: r})
		}
	}
	return own, nil
}

// A digestSnapshot has the digest of each record that one side holds, in the order of tokens.
type digestSnapshot []merkleLeaf

type merkleLeaf struct {
	token  uint64
	digest merkle.Digest
}

// read is a merkle.Reader.
func (s digestSnapshot) read(lo, hi uint64, each func(token uint64, d merkle.Digest)) error {
	i, _ := slices.BinarySearchFunc(s, lo, func(l merkleLeaf, token uint64) int { return cmp.Compare(l.token, token) })
	for ; i < len(s) && s[i].token <= hi; i++ {
		each(s[i].token, s[i].digest)
	}
	return nil
}

func (s digestSnapshot) buildTree(shape merkle.Shape) (*merkle.Tree, error) {
	b := merkle.NewBuilder(shape)
	for _, l := range s {
		if err := b.Add(l.token, l.digest); err != nil {
			return nil, err
		}
	}
	return b.Tree(), nil
}

// isHeldByAllOwners reports whether all owners were proven to hold a record, and may not have purged it. An owner
// that was taken back to an older version still offers the stripped values that the others have purged.
func (c *comparison) isHeldByAllOwners(r replica.KeyRecord) bool {
	horizon := c.horizons[c.view.Partition(r.Key)]
	return !horizon.Less(r.Dot) && !r.Gone(horizon.Stamp)
}

// isLostLocally reports whether this node has lost, without a bad checksum, a record that the other side has
// sent. If the horizons differ nobody can tell, since one side may have purged what expired in between.
func (c *comparison) isLostLocally(r replica.KeyRecord) bool {
	if !c.isHeldByAllOwners(r) {
		return false
	}
	p := c.view.Partition(r.Key)
	own, err := c.repair.store.Read(r.Key)
	return err == nil && own.Dot.Less(r.Dot) && c.repair.store.Horizons.Dot(p) == c.horizons[p]
}

// reportMissing reports those of the received records that are missing. The exchange brings them back
// like any difference, and the node stays a complete owner, since it is not known to lack more.
func (c *comparison) reportMissing(received []replica.KeyRecord) {
	records := 0
	for _, r := range received {
		if c.isLostLocally(r) {
			records++
		}
	}
	if records == 0 {
		return
	}
	c.repair.Counts.Damages.Add(1)
	c.repair.Counts.Missing.Add(uint64(records))
	c.repair.life.Logger.Error("kvstore: records that this node had are gone, though no file of it is known to be damaged; another owner has them, and brings them back", "records", records)
	c.repair.events.Damaged(Event{Missing: records})
}
