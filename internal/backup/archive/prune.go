package archive

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/invariants"
)

// This file deletes the objects that the archive no longer needs (rule: archive-keeps).
//
// A pruner works from one catalog, while nodes continue to upload and compact. It deletes three kinds of objects:
//
//	obsolete uploads  not needed to restore any time since RetentionStart (retention.go); the retained base
//	                  backups and topology uploads replace them
//	old log segments  the output of their compaction is in the bucket, and replaces them
//	orphans           parts of uploads that never got their head object (orphans.go)
//
// The pruner chooses the objects, verifies their replacements, and only then deletes. It takes no lock and does not
// wait for readers. A reader that misses an object lists the bucket again.
//
// Invariants:
//   - Every restorable time from RetentionStart on stays restorable. So does the latest restorable time, however
//     old it is. This also holds with concurrent pruners, within the limit stated on Pruner.
//   - Every log segment and incremental backup that a restore to such a time would replay is kept.
//   - An upload is deleted only if its replacement was read within the last RetentionGracePeriod. Time spent
//     reading replacements does not count towards that period, even if the reading took several interrupted calls.
//   - A check of the archive never mistakes a pruned object for a lost one.
//
// invariants.go checks all four before the first delete.

// A Pruner deletes the objects that are not needed to restore any time within the retention period, Keep. Several
// pruners may run concurrently, for example during a network partition. That is safe if they agree on the start of the
// retention period to within RetentionGracePeriod.
type Pruner struct {
	Keep time.Duration
	// Pause is called between pages and between deletes. If it returns an error, pruning stops.
	Pause func() error

	// firstCallMillis is the wall-clock time passed to the first call of RetentionStart.
	firstCallMillis int64
	// firstCallAt is when RetentionStart was first called, on the monotonic clock.
	firstCallAt time.Time
	// verified records when each upload was last read to check its integrity, in Unix milliseconds.
	verified map[Name]int64
	// partlyVerified records how far each interrupted integrity check got.
	partlyVerified map[Name]verificationProgress
	// verifyDuration is the time spent checking the integrity of uploads since Prune last ran to completion.
	verifyDuration time.Duration
	// orphans records when each leftover object of an unfinished upload was first seen, in Unix milliseconds.
	orphans map[string]int64
	// placementCopies caches the encryption key of each spare copy of the cluster topology in the bucket. The cache
	// lets Prune check for outdated keys without reading each copy's header again.
	placementCopies map[Name]encryptionKey
	// deleted holds the uploads that the last call of Prune deleted.
	deleted map[Name]bool
}

// A verificationProgress records when the verification of an upload began, and how many parts it has read.
type verificationProgress struct {
	since int64
	parts int
}

// Prune deletes the objects that are no longer needed at the time now, on behalf of the given cluster. If an upload
// that replaces them is corrupt, Prune deletes nothing and returns the BadObjectError.
func (p *Pruner) Prune(ctx context.Context, c *Catalog, cluster string, now int64) error {
	p.deleted = map[Name]bool{}
	if !c.mayBePrunedBy(cluster) {
		return nil
	}
	keepFrom := p.RetentionStart(c, now)
	obsolete, replacements := c.findObsoleteUploads(keepFrom, RetentionGracePeriod(p.Keep).Milliseconds())
	obsolete, err := p.excludeRecentTopologyCopies(ctx, c, obsolete, replacements)
	if err != nil {
		return err
	}
	if len(obsolete) == 0 {
		// No upload is obsolete, so skip the costly verification of the retained base backups.
		replacements = nil
	}

	// Read the newer uploads in full before deleting the uploads that they replace. The catalog has checked only
	// their headers, which is not enough:
	//
	//  1. A uploads a base backup or a compacted log segment. Later one of its pages is corrupted in the bucket.
	//  2. B sees the intact header, and concludes that the older uploads are not needed.
	//  3. If B deleted those, the only readable copy of their records would be gone.
	//
	// TestNothingGoesBeforeItsReplacementWasRead reproduces this.
	if err := p.ensureUploadsVerified(ctx, c, slices.Concat(replacements, c.compactionOutputs()), now); err != nil {
		return err
	}

	objects := p.expiredOrphanObjects(c, now)
	for _, head := range slices.Concat(obsolete, c.compactedSegments) {
		p.deleted[head] = true
		objects = append(objects, c.objectNamesOfUpload(head)...)
	}
	if invariants.Enabled {
		p.assertDeletesAreSafe(c, objects, keepFrom)
	}
	for _, name := range objects {
		if err := errors.Join(c.remote.delete(ctx, name), p.Pause()); err != nil {
			return err
		}
	}
	p.verifyDuration = 0
	return nil
}

// WasDeleted reports whether the last call of Prune, which must have succeeded, deleted the upload n. The Catalog
// cannot tell, because Prune does not remove deleted uploads from it.
func (p *Pruner) WasDeleted(n Name) bool { return p.deleted[n] }

// mayBePrunedBy reports whether the given cluster can safely decide what to delete. It must have the encryption
// keys of all uploads and be the newest cluster. Also, no two clusters may have written to the archive
// concurrently. Otherwise writes could be lost:
//
//  1. Cluster Y is restored from the archive while cluster X still runs. Both go on writing there.
//  2. X stops. It is not the newest cluster, so its last uploads are kept only for the retention period.
//  3. Y would then delete the only copy of the writes that X accepted after the restore.
//
// TestOnlyTheSoleSuccessorPrunes reproduces this.
func (c *Catalog) mayBePrunedBy(cluster string) bool {
	isNewest := c.Histories[len(c.Histories)-1].Cluster == cluster
	lacksKey := slices.ContainsFunc(c.Defects, func(f *BadObjectError) bool { return f.kind == errs.Incompatible })
	return isNewest && c.CheckNotForked() == nil && !lacksKey
}

// RetentionStart returns the earliest time that must stay restorable. It guards against two mistakes that would
// delete history:
//
//   - The wall clock jumps ahead. RetentionStart therefore caps now at the time of its first call plus the time
//     that has since passed on the monotonic clock.
//   - A node is started with a shorter retention period, perhaps because the setting was left out. Each log segment
//     therefore records its uploader's retention period, and is kept for at least that long.
//
// TestAShorterKeepOrALeapOfTheClockPrunesNoHistory in package archiver reproduces both.
func (p *Pruner) RetentionStart(c *Catalog, now int64) (unixMillis int64) {
	if p.firstCallMillis == 0 {
		p.firstCallMillis = now
		p.firstCallAt = time.Now()
	}
	now = min(now, p.firstCallMillis+time.Since(p.firstCallAt).Milliseconds())
	before := func(keep time.Duration) int64 { return now - (keep + RetentionGracePeriod(keep)).Milliseconds() }
	from := before(p.Keep)
	for _, h := range c.Histories {
		for _, u := range h.LogSegments {
			if own := before(time.Duration(u.Keep) * time.Millisecond); u.Through >= own {
				from = min(from, max(own, u.From))
			}
		}
	}
	return from
}

// LongestRetention returns the longest retention period that a log segment records. See RetentionStart.
func (c *Catalog) LongestRetention() (keep time.Duration) {
	for _, h := range c.Histories {
		for _, u := range h.LogSegments {
			keep = max(keep, time.Duration(u.Keep)*time.Millisecond)
		}
	}
	return keep
}

// excludeRecentTopologyCopies returns the obsolete uploads, except for recent copies of the cluster topology (Placement
// uploads). Those stay in the bucket as spares, in case the copy in use gets corrupted.
//
// A spare must be intact and have the same encryption key as the copy in use, so that old keys can be retired
// (TestNoCopyOfAPlacementKeepsAnOldKeyInUse in package archiver).
func (p *Pruner) excludeRecentTopologyCopies(
	ctx context.Context, c *Catalog, obsolete []Name, replacements []*Upload,
) (rest []Name, err error) {
	copies := map[Name]encryptionKey{}
	for _, n := range obsolete {
		i := slices.IndexFunc(replacements, func(u *Upload) bool {
			return n.Kind == Placement && u.supersedes(n) && u.Through-n.Through < RetentionGracePeriod(p.Keep).Milliseconds()
		})
		if i < 0 {
			rest = append(rest, n)
			continue
		}
		sealedWith, isIntact, err := p.readEncryptionKeyOf(ctx, c, n)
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

// readEncryptionKeyOf returns the key that encrypts n, an uploaded copy of the cluster topology. isIntact is false
// if the upload is missing or unreadable.
func (p *Pruner) readEncryptionKeyOf(ctx context.Context, c *Catalog, n Name) (k encryptionKey, isIntact bool, err error) {
	if known, ok := p.placementCopies[n]; ok {
		return known, true, nil
	}
	u, err := c.remote.ReadHeader(ctx, n)
	if _, isDefect := errors.AsType[*BadObjectError](err); isDefect {
		return encryptionKey{}, false, nil
	}
	if err != nil {
		return encryptionKey{}, false, err
	}
	return u.key, true, nil
}

// ensureUploadsVerified reads the header and all pages of each upload that was not verified recently. It resumes where
// an interrupted call stopped, because frequent interruptions could otherwise prevent pruning forever.
func (p *Pruner) ensureUploadsVerified(ctx context.Context, c *Catalog, uploads []*Upload, now int64) error {
	if p.verified == nil {
		p.verified = map[Name]int64{}
		p.partlyVerified = map[Name]verificationProgress{}
	}
	oldest := now - (RetentionGracePeriod(p.Keep) + p.verifyDuration).Milliseconds()
	maps.DeleteFunc(p.verified, func(_ Name, at int64) bool { return at < oldest })
	maps.DeleteFunc(p.partlyVerified, func(_ Name, v verificationProgress) bool { return v.since < oldest })
	for _, u := range uploads {
		if p.verified[u.Name] != 0 {
			continue
		}
		err := p.verifyRemainingParts(ctx, c, u, now)
		if _, isDefect := errors.AsType[*BadObjectError](err); isDefect {
			delete(p.partlyVerified, u.Name)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// verifyRemainingParts checks the integrity of an upload, resuming where an earlier call stopped.
//
// A successful check is valid for RetentionGracePeriod. In a large archive, the first checks could expire before
// the last upload was read, so verifyRemainingParts extends that period by the time that it spends reading. Only
// successful reads extend it, or repeated failures could keep old checks valid forever.
func (p *Pruner) verifyRemainingParts(ctx context.Context, c *Catalog, u *Upload, now int64) error {
	v, isBegun := p.partlyVerified[u.Name]
	if !isBegun {
		v.since = now
	}
	advancedAt := time.Now()
	advanceTo := func(parts int) {
		v.parts = parts
		p.partlyVerified[u.Name] = v
		p.verifyDuration += time.Since(advancedAt)
		advancedAt = time.Now()
	}
	// Read the header again, because the catalog may have cached it long ago.
	if _, err := c.remote.ReadHeader(ctx, u.Name); err != nil {
		return err
	}
	err := c.remote.verifyPages(ctx, u, v.parts, func(part int) error {
		if part > v.parts {
			advanceTo(part)
		}
		return p.Pause()
	})
	if err != nil {
		return err
	}
	p.verifyDuration += time.Since(advancedAt)
	p.verified[u.Name] = v.since
	delete(p.partlyVerified, u.Name)
	return nil
}

// compactionOutputs returns the log segments that were produced by a compaction whose inputs are still in the
// bucket.
func (c *Catalog) compactionOutputs() (found []*Upload) {
	for _, h := range c.Histories {
		for _, u := range h.LogSegments {
			if slices.ContainsFunc(c.compactedSegments, u.supersedes) {
				found = append(found, u)
			}
		}
	}
	return found
}

// objectNamesOfUpload returns the names of an upload's objects in deletion order. The object with the header comes
// first. An interrupted deletion then leaves only unreferenced data, rather than a header that refers to missing
// data.
func (c *Catalog) objectNamesOfUpload(head Name) []string {
	names := []string{head.String()}
	for i := 0; c.listed[head.partName(i)]; i++ {
		names = append(names, head.partName(i).String())
	}
	return names
}
