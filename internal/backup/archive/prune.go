package archive

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/invariants"
	"example.com/kvstore/internal/base/run"
)

// This file deletes what the archive no longer needs (rule: archive-keeps).
//
// The model. A pruner works from one catalog, while nodes go on uploading and folding. It deletes three kinds of objects:
//
//	obsolete uploads  that no time since KeepFrom needs (retention.go); the bases and placements that stay replace them
//	folded tails      whose fold is in the bucket, and replaces them
//	orphans           of uploads that never got their head (orphans.go)
//
// It first chooses, then reads the replacements, and only then deletes. It takes no lock, and waits for no reader:
// one that misses an object lists the bucket again.
//
// Invariants:
//   - A time since KeepFrom that was covered stays covered, and so does the latest covered time, however old it is.
//     That holds beside another pruner too, as far as the comment on Pruner says.
//   - No tail or patch goes that may have a record above the base that a reader takes for such a time.
//   - Nothing goes before its replacement has been read, within the last Grace. The time that it took to read the
//     replacements does not count, whether in one call or in several that were interrupted.
//   - Pruning leaves nothing that a check would take for a lost object.
//
// invariants.go checks all four before the first delete.

// A Pruner deletes what no time within Keep needs. Several may work at once, as during a network split, if the times
// that they keep begin no more than a Grace apart: see basesToKeep.
type Pruner struct {
	Keep time.Duration
	// Rest is called between pages and between deletes, and ends the work if it fails.
	Rest func() error

	// firstCallMillis is the time that the first call was given, and firstCallAt that moment by the monotonic clock.
	firstCallMillis int64
	firstCallAt     time.Time
	// verified tells when each replacement was read, and begun how far the reading of others has come.
	verified       map[Name]int64
	partlyVerified map[Name]verifyProgress
	// verifyDuration is how long the calls since the last one that came to its end have spent on reading replacements.
	verifyDuration time.Duration
	// orphans tells since when each was seen without a head.
	orphans map[string]int64
	// placementCopies has the keys of the copies that stay, so that each is read only once.
	placementCopies map[Name]key
	// deleted are the heads that the last call has deleted.
	deleted map[Name]bool
}

// A verifyProgress says that the first parts of an upload have been read, from a time on.
type verifyProgress struct {
	since int64
	parts int
}

// Prune deletes what is not needed at the time now, on behalf of a cluster. If a replacement is damaged, it deletes
// nothing and returns the Flaw.
func (p *Pruner) Prune(ctx context.Context, c *Catalog, cluster string, now int64) error {
	p.deleted = map[Name]bool{}
	if !c.mayBePrunedBy(cluster) {
		return nil
	}
	keepFrom := p.KeepFrom(c, now)
	obsolete, replacements := c.findObsolete(keepFrom, Grace(p.Keep).Milliseconds())
	obsolete, err := p.withoutPlacementCopies(ctx, c, obsolete, replacements)
	if err != nil {
		return err
	}
	if len(obsolete) == 0 { // Bases are large, so they are read only if something is to go.
		replacements = nil
	}

	// A catalog has read only headers, so it counts on uploads whose pages may be damaged:
	//
	//  1. A uploads a base, or a fold. Later one of its pages is damaged in the bucket.
	//  2. B's catalog has the intact header, by which the older uploads are not needed.
	//  3. If B deleted those, the only readable copy of their records would be gone.
	//
	// TestNothingGoesBeforeItsReplacementWasRead stages this.
	if err := p.verifyReplacements(ctx, c, slices.Concat(replacements, c.compactionOutputs()), now); err != nil {
		return err
	}

	objects := p.expiredOrphans(c, now)
	for _, head := range slices.Concat(obsolete, c.compactedTails) {
		p.deleted[head] = true
		objects = append(objects, c.objectsOf(head)...)
	}
	if invariants.Enabled {
		p.checkDeletes(c, objects, keepFrom)
	}
	for _, name := range objects {
		if err := errors.Join(c.remote.delete(ctx, name), p.Rest()); err != nil {
			return err
		}
	}
	p.verifyDuration = 0
	return nil
}

// Deleted reports whether the last call of Prune, which has succeeded, has deleted an upload that its catalog still has.
func (p *Pruner) Deleted(n Name) bool { return p.deleted[n] }

// mayBePrunedBy reports whether a cluster can tell what the archive needs. It cannot if it lacks the key of some
// upload, or if it is not the only successor of all other clusters:
//
//  1. A's cluster still runs when D's is restored from its archive. Both go on writing there.
//  2. A's cluster stops. It is not the newest, so its latest time is not kept beyond Keep.
//  3. D would then delete the writes that A's cluster took after the restore, which no other cluster has.
//
// TestOnlyTheSoleSuccessorPrunes stages this.
func (c *Catalog) mayBePrunedBy(cluster string) bool {
	isNewest := c.Histories[len(c.Histories)-1].Cluster == cluster
	lacksKey := slices.ContainsFunc(c.Flaws, func(f *Flaw) bool { return f.kind == errs.Incompatible })
	return isNewest && c.Forked() == nil && !lacksKey
}

// KeepFrom is the earliest time to keep. Neither of these mistakes deletes history:
//
//   - A's clock leaps ahead by a month. So time passes here no faster than by the monotonic clock since the first call.
//   - A is started without the option Keep, or with a shorter one. So each tail stays for the Keep that it was written with.
//
// TestAShorterKeepOrALeapOfTheClockPrunesNoHistory in package archiver stages both.
func (p *Pruner) KeepFrom(c *Catalog, now int64) int64 {
	if p.firstCallMillis == 0 {
		p.firstCallMillis, p.firstCallAt = now, run.Now()
	}
	now = min(now, p.firstCallMillis+run.Since(p.firstCallAt).Milliseconds())
	before := func(keep time.Duration) int64 { return now - (keep + Grace(keep)).Milliseconds() }
	from := before(p.Keep)
	for _, h := range c.Histories {
		for _, u := range h.Tails {
			if own := before(time.Duration(u.Keep) * time.Millisecond); u.Through >= own {
				from = min(from, max(own, u.From))
			}
		}
	}
	return from
}

// withoutPlacementCopies takes the recent copies of the placements that stay out of the obsolete heads. A catalog reads
// one copy, and the others stay in case that one gets damaged. A copy that is flawed goes. So does one with another
// key, or that key would be needed for ever (TestNoCopyOfAPlacementKeepsAnOldKeyInUse in package archiver).
func (p *Pruner) withoutPlacementCopies(ctx context.Context, c *Catalog, obsolete []Name, replacements []*Upload) (rest []Name, err error) {
	copies := map[Name]key{}
	for _, n := range obsolete {
		i := slices.IndexFunc(replacements, func(u *Upload) bool {
			return n.Kind == Placement && u.includes(n) && u.Through-n.Through < Grace(p.Keep).Milliseconds()
		})
		if i < 0 {
			rest = append(rest, n)
			continue
		}
		sealedWith, isIntact, err := p.keyOfCopy(ctx, c, n)
		switch {
		case err != nil:
			return nil, err
		case isIntact && sealedWith.id == replacements[i].key.id:
			copies[n] = sealedWith
		default:
			rest = append(rest, n)
		}
	}
	p.placementCopies = copies
	return rest, nil
}

// keyOfCopy gives the key that a copy of a placement is sealed with, unless the copy is flawed.
func (p *Pruner) keyOfCopy(ctx context.Context, c *Catalog, n Name) (k key, isIntact bool, err error) {
	if known, ok := p.placementCopies[n]; ok {
		return known, true, nil
	}
	u, err := c.remote.Head(ctx, n)
	if _, isDefect := errors.AsType[*Flaw](err); isDefect {
		return key{}, false, nil
	}
	if err != nil {
		return key{}, false, err
	}
	return u.key, true, nil
}

// verifyReplacements reads the header and all pages of each upload that it has not read lately. It goes on where an interrupted
// call has stopped, or replacements that take longer to read than the time between two interruptions would replace nothing.
func (p *Pruner) verifyReplacements(ctx context.Context, c *Catalog, uploads []*Upload, now int64) error {
	if p.verified == nil {
		p.verified = map[Name]int64{}
		p.partlyVerified = map[Name]verifyProgress{}
	}
	oldest := now - (Grace(p.Keep) + p.verifyDuration).Milliseconds()
	maps.DeleteFunc(p.verified, func(_ Name, at int64) bool { return at < oldest })
	maps.DeleteFunc(p.partlyVerified, func(_ Name, v verifyProgress) bool { return v.since < oldest })
	for _, u := range uploads {
		if p.verified[u.Name] != 0 {
			continue
		}
		err := p.verifyRemainingParts(ctx, c, u, now)
		if _, isDefect := errors.AsType[*Flaw](err); isDefect {
			delete(p.partlyVerified, u.Name)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// verifyRemainingParts reads the header of an upload, and the parts that earlier calls have not read. Only the time up to
// the end of a part is added to verifyDuration, so that tries which come no further prolong nothing.
func (p *Pruner) verifyRemainingParts(ctx context.Context, c *Catalog, u *Upload, now int64) error {
	v, isBegun := p.partlyVerified[u.Name]
	if !isBegun {
		v.since = now
	}
	advancedAt := run.Now()
	advanceTo := func(parts int) {
		v.parts = parts
		p.partlyVerified[u.Name] = v
		p.verifyDuration += run.Since(advancedAt)
		advancedAt = run.Now()
	}
	if _, err := c.remote.Head(ctx, u.Name); err != nil { // The catalog may have had the header for a long time.
		return err
	}
	err := c.remote.verifyPages(ctx, u, v.parts, func(part int) error {
		if part > v.parts {
			advanceTo(part)
		}
		return p.Rest()
	})
	if err != nil {
		return err
	}
	p.verifyDuration += run.Since(advancedAt)
	p.verified[u.Name] = v.since
	delete(p.partlyVerified, u.Name)
	return nil
}

// compactionOutputs gives the tails that replace the folded ones.
func (c *Catalog) compactionOutputs() (found []*Upload) {
	for _, h := range c.Histories {
		for _, u := range h.Tails {
			if slices.ContainsFunc(c.compactedTails, u.includes) {
				found = append(found, u)
			}
		}
	}
	return found
}

// objectsOf names the objects of an upload in the order in which to delete them. The head comes first, since parts
// without a head are only orphans, while a head without its parts is a flaw.
func (c *Catalog) objectsOf(head Name) []string {
	names := []string{head.String()}
	for i := 0; c.listed[head.partName(i)]; i++ {
		names = append(names, head.partName(i).String())
	}
	return names
}
