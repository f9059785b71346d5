package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
)

// A Catalog is an immutable snapshot of a bucket's uploads, and of the times that can be restored from them.
type Catalog struct {
	// Histories has one entry for each cluster in the archive, with the newest cluster last.
	Histories []*History
	// Defects lists the objects that are known to be missing or unusable, with the newest last.
	Defects []*BadObjectError

	remote *BucketClient
	listed map[Name]bool
	// unfinished holds the temporary files that incomplete uploads have left in a DirBucket, by file name.
	unfinished map[string]Name
	heads      map[Name]*Upload
	// uploads lists the intact uploads, from which Histories is built.
	uploads []*Upload
	// unreadable holds the error for each upload whose data turned out to be partly missing or corrupt. The map key
	// is the upload's partName(0).
	unreadable map[Name]*BadObjectError
	// lost holds the token ranges that a partial restore could not read from each upload. The map key is the
	// upload's partName(0).
	lost map[Name]lostTokenRanges
	// compactedSegments lists the log segments that are redundant because they were compacted into another, intact
	// segment.
	compactedSegments []Name
}

// EmptyCatalog returns a catalog without objects. Call Refresh on it to list the bucket.
func (r *BucketClient) EmptyCatalog() *Catalog { return &Catalog{remote: r} }

// Refresh lists the bucket, reads the headers that c lacks, and returns a new catalog. A listing is not atomic, so
// if Refresh finds defects, it lists again until two listings agree, up to a limit.
func (c *Catalog) Refresh(ctx context.Context) (*Catalog, error) {
	const listings = 4
	for i := 1; ; i++ {
		next, err := c.load(ctx)
		sameText := func(a, b *BadObjectError) bool { return a.text == b.text }
		if err != nil || i == listings || len(next.Defects) == 0 || slices.EqualFunc(c.Defects, next.Defects, sameText) {
			return next, err
		}
		c = next
	}
}

// RefreshUntilRestorable is like Refresh, but if the given time is very recent, it waits briefly for the uploads that
// make that time restorable.
func (c *Catalog) RefreshUntilRestorable(ctx context.Context, at int64, now func() time.Time) (*Catalog, error) {
	const poll = 250 * time.Millisecond
	for began := time.Now(); ; {
		age := now().Sub(TimeFromMillis(at))
		next, err := c.Refresh(ctx)
		if err != nil || next.RestorableTimes("").LatestTime() >= at || age < -time.Second || max(age, time.Since(began)) > next.MaxLogUploadInterval() {
			return next, err
		}
		c = next
		_ = run.Pause(ctx, poll)
	}
}

// MaxLogUploadInterval returns an upper bound on the time between two log uploads of a node that is not idle.
func (c *Catalog) MaxLogUploadInterval() time.Duration {
	var every int64
	for _, h := range c.Histories {
		every = h.LogSegments[len(h.LogSegments)-1].Every
	}
	return 4*time.Duration(every)*time.Millisecond + time.Second
}

// RefreshExcludingDefect is like Refresh, but leaves out the upload whose read failed with the given error. The
// upload is not necessarily damaged: the new listing may show that compaction or pruning has deleted it.
func (c *Catalog) RefreshExcludingDefect(ctx context.Context, defect *BadObjectError) (*Catalog, error) {
	next := *c
	next.unreadable = map[Name]*BadObjectError{defect.name.partName(0): defect}
	maps.Copy(next.unreadable, c.unreadable)
	return next.Refresh(ctx)
}

func (c *Catalog) load(ctx context.Context) (*Catalog, error) {
	next, err := c.remote.ListObjectNames(ctx)
	if err != nil {
		return nil, err
	}
	next.unreadable = c.unreadable
	next.lost = c.lost
	var uploads []*Upload
	for names := next.sortedUploadNames(); len(names) > 0; {
		var first []Name
		first, names = splitRedundantUploads(names)
		read, err := next.readUploadHeaders(ctx, first, c.heads)
		if err != nil {
			return nil, err
		}
		uploads = append(uploads, read...)
		names = slices.DeleteFunc(names, func(n Name) bool {
			obsolete := slices.ContainsFunc(read, func(u *Upload) bool { return u.supersedes(n) })
			if obsolete && n.Kind == LogSegment {
				next.compactedSegments = append(next.compactedSegments, n)
			}
			return obsolete
		})
	}
	next.buildHistories(uploads)
	return next, nil
}

// ListObjectNames returns a catalog that contains only object names. It reads no headers.
func (r *BucketClient) ListObjectNames(ctx context.Context) (*Catalog, error) {
	return r.listObjectsUpTo(ctx, "")
}

// ListObjectNamesUpTo is like ListObjectNames, but saves a request by stopping after the page of the listing that
// contains newest. It may miss objects whose names sort after newest.
func (r *BucketClient) ListObjectNamesUpTo(ctx context.Context, newest Name) (*Catalog, error) {
	return r.listObjectsUpTo(ctx, newest.String())
}

func (r *BucketClient) listObjectsUpTo(ctx context.Context, name string) (*Catalog, error) {
	texts, err := r.list(ctx, name)
	if err != nil {
		return nil, err
	}
	c := &Catalog{remote: r, listed: map[Name]bool{}, unfinished: map[string]Name{}, heads: map[Name]*Upload{}}
	var misnamed, previous string
	for _, text := range texts {
		stem, rest, ours := strings.Cut(text, suffix)
		switch n, ok := ParseName(stem + suffix); {
		case ok && ours && rest == "":
			c.listed[n] = true
			// Only the archive's own names count, because some servers sort folders in their own way.
			if text < previous {
				r.listsUnsorted.Store(true)
			}
			previous = text
		case ok && strings.HasSuffix(rest, unfinishedSuffix):
			c.unfinished[text] = n
		case ours:
			misnamed = text
		}
	}
	if len(c.listed) == 0 && misnamed != "" {
		return nil, errorfWithSentinel(errs.Incompatible, "there is no archive here, but the object %q looks like part of one; "+
			"name the directory or prefix that the archive was originally written to", misnamed)
	}
	return c, nil
}

// IsEmpty reports whether the bucket contained no archive objects.
func (c *Catalog) IsEmpty() bool { return len(c.listed) == 0 }

// HasObject reports whether the bucket's listing contained the object n.
func (c *Catalog) HasObject(n Name) bool { return c.listed[n] }

// HasCluster reports whether the bucket contained an upload of the given cluster.
func (c *Catalog) HasCluster(cluster string) bool {
	return c.NewestUpload(func(n Name) bool { return n.Cluster == cluster }).Cluster != ""
}

// NewestUpload returns the name of the latest upload that matches, or the zero Name.
func (c *Catalog) NewestUpload(matches func(Name) bool) (newest Name) {
	for _, n := range c.sortedUploadNames() {
		if n.Through >= newest.Through && matches(n) {
			newest = n
		}
	}
	return newest
}

// sortedUploadNames returns the name of each upload's head object, which holds the upload's header. If one upload
// contains all the data of another, the containing upload comes first. For example, a compaction's output precedes
// its inputs.
func (c *Catalog) sortedUploadNames() []Name {
	names := slices.DeleteFunc(slices.Collect(maps.Keys(c.listed)), func(n Name) bool { return n.Kind == part })
	slices.SortFunc(names, func(a, b Name) int {
		if a.Kind == Placement && b.Kind == Placement {
			// A node may upload the same cluster topology several times. Ignore when these uploads started, so that
			// the one that ended last comes first. It has the newest encryption key.
			a.From = 0
			b.From = 0
		}
		return cmp.Or(cmp.Compare(a.Cluster, b.Cluster), cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Stream, b.Stream),
			cmp.Compare(a.From, b.From), cmp.Compare(b.Through, a.Through), cmp.Compare(a.Random, b.Random))
	})
	return names
}

// supersedes reports whether the upload n contains all the data of the upload other.
func (n Name) supersedes(other Name) bool {
	return n.Stream == other.Stream && n.Cluster == other.Cluster && n.Kind == other.Kind &&
		(n.Kind == Placement || (n.Kind == LogSegment && n.From <= other.From && other.Through <= n.Through))
}

// splitRedundantUploads splits sorted upload names into two lists. The needed uploads contain all the data. The
// copies duplicate some of it, and are read only as a fallback.
func splitRedundantUploads(names []Name) (needed, copies []Name) {
	for _, n := range names {
		if len(needed) > 0 && needed[len(needed)-1].supersedes(n) {
			copies = append(copies, n)
		} else {
			needed = append(needed, n)
		}
	}
	return needed, copies
}

// readUploadHeaders returns the named uploads that are intact, and records the damaged ones in c.Defects. known is
// a cache of headers that need not be fetched again.
func (c *Catalog) readUploadHeaders(ctx context.Context, names []Name, known map[Name]*Upload) (intact []*Upload, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var mu sync.Mutex
	run.ForEachParallel(maxRequests/2, slices.DeleteFunc(slices.Clone(names), func(n Name) bool { return known[n] != nil }), func(n Name) {
		u, failed := c.remote.ReadHeader(ctx, n)
		mu.Lock()
		defer mu.Unlock()
		c.heads[n] = u
		if defect, ok := errors.AsType[*BadObjectError](failed); ok {
			c.Defects = append(c.Defects, defect)
		} else if failed != nil {
			err = cmp.Or(err, failed)
			cancel()
		}
	})
	for _, n := range names {
		u := cmp.Or(known[n], c.heads[n])
		if u == nil {
			continue
		}
		c.heads[n] = u
		defect := c.unreadable[n.partName(0)]
		for i := range u.Parts {
			if !c.listed[n.partName(i)] {
				defect = newBadObjectError(n.partName(i), isMissing)
			}
		}
		if defect != nil {
			c.Defects = append(c.Defects, defect.withObjectName(n))
		} else {
			intact = append(intact, u)
		}
	}
	return intact, err
}

// buildHistories groups the uploads by cluster into c.Histories, and adds missing uploads to c.Defects.
func (c *Catalog) buildHistories(uploads []*Upload) {
	slices.SortStableFunc(uploads, func(a, b *Upload) int { return cmp.Compare(a.Through, b.Through) })
	c.uploads = uploads
	byCluster := map[string][]*Upload{}
	latest := int64(0)
	for _, u := range uploads {
		byCluster[u.Cluster] = append(byCluster[u.Cluster], u)
		latest = u.Through
	}
	for _, clusterUploads := range byCluster {
		if h := newHistory(clusterUploads); len(h.LogSegments) > 0 {
			c.Histories = append(c.Histories, h)
		} else {
			c.recordMissingUploads(h.findMissingUploads(latest))
		}
	}
	slices.SortFunc(c.Histories, func(a, b *History) int {
		return cmp.Or(a.Origin.Generation-b.Origin.Generation, cmp.Compare(a.Cluster, b.Cluster))
	})
	for _, h := range c.Histories {
		// The sort puts a parent cluster before the clusters restored from it, so the parent's restorable times are
		// already known.
		parent := c.History(h.Origin.Cluster)
		continuesParent := parent != nil && h.Origin.Generation > 0
		if continuesParent && parent.Covered.latestUpTo(h.Origin.At) >= h.Origin.Reached && parent.Covered.contains(h.Origin.Reached) {
			h.parent = parent
		}
		h.computeRestorableTimes()
		c.recordMissingUploads(h.findMissingUploads(latest))
	}
	slices.SortFunc(c.Defects, func(a, b *BadObjectError) int {
		return cmp.Or(cmp.Compare(a.name.Through, b.name.Through), cmp.Compare(a.text, b.text))
	})
}

// recordMissingUploads adds errors about missing uploads to c.Defects. If an upload only seems to be missing
// because it could not be read, the added error says why the read failed.
func (c *Catalog) recordMissingUploads(missingUploads []*BadObjectError) {
	known := c.Defects
	for _, a := range missingUploads {
		for _, f := range known {
			if a.name.supersedes(f.name) || (a.name.Kind == BaseBackup && a.name.UID == f.name.UID && a.name.Through == f.name.Through) {
				a.text = f.text
				a.kind = f.kind
				a.missing = f.missing
			}
		}
		c.Defects = append(c.Defects, a)
	}
}

// IsDefectHarmless reports whether defect concerns a missing object that no restore needs. A log segment is not
// needed if other uploads can restore its whole period. A backup is not needed if other uploads can restore every
// time since that backup.
func (c *Catalog) IsDefectHarmless(defect *BadObjectError) bool {
	h := c.History(defect.name.Cluster)
	if !defect.missing || h == nil || h.Covered == nil || defect.name.Kind == Placement {
		return false
	}
	from := defect.name.Through
	through := h.Covered.LatestTime()
	if defect.name.Kind == LogSegment {
		// Ignore the part of the missing segment that precedes the archive's first restorable time. Even an intact
		// archive cannot restore the very beginning of its log.
		from = max(defect.name.From, h.Covered[0].From)
		through = defect.name.Through
	}
	return from < through && h.Covered.containsAll(spanBetween(from, through))
}

// History returns the history of the given cluster, or nil.
func (c *Catalog) History(cluster string) *History {
	if i := slices.IndexFunc(c.Histories, func(h *History) bool { return h.Cluster == cluster }); i >= 0 {
		return c.Histories[i]
	}
	return nil
}

// CheckNotForked returns an error if two clusters have written to the archive concurrently, instead of one after
// the other.
func (c *Catalog) CheckNotForked() error {
	for i := 0; i < len(c.Histories)-1; i++ {
		h := c.Histories[i]
		newest := c.Histories[len(c.Histories)-1]
		if h.Origin.Generation == newest.Origin.Generation || h.highestStamp > newest.Origin.Ceiling {
			describe := func(h *History) string {
				return fmt.Sprintf("%s (with node %s, until %s)", h.Cluster, h.Epoch.Members[0].ID, FormatTime(h.endTimeMillis()))
			}
			return errorfWithSentinel(errs.Incompatible, "two clusters have written to this archive side by side, %s and %s; "+
				"give each running cluster its own archive, "+
				"and to read or restore one, name it {as ClusterID|with --cluster-id}", describe(h), describe(newest))
		}
	}
	return nil
}

// CheckMayWrite returns an error if the given cluster must not write to the bucket, because the archive belongs to
// an unrelated cluster or cannot be read with the configured encryption keys. If the cluster was restored from
// another cluster, origin identifies that parent, whose archive it may continue.
func (c *Catalog) CheckMayWrite(ctx context.Context, cluster string, origin RestorePoint) error {
	own := c.NewestUpload(func(n Name) bool {
		return n.Cluster == cluster || (origin.Generation > 0 && n.Cluster == origin.Cluster)
	})
	if own.Cluster == "" {
		if other := c.NewestUpload(func(Name) bool { return true }); other.Cluster != "" {
			return errorfWithSentinel(errs.Incompatible, "the archive belongs to another cluster, %s; "+
				"to go on with its data, start empty nodes that also have it as "+
				"{Options.RestoreFrom|--restore-from}, or else name an empty directory or prefix", other.Cluster)
		}
		return nil
	}
	_, err := c.remote.ReadHeader(ctx, own)
	if errors.Is(err, errs.Corrupt) {
		// A corrupt object is no reason to stop archiving.
		return nil
	}
	return err
}
