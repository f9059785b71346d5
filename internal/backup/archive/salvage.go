package archive

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"math/bits"
	"slices"
	"strings"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/store"
)

// This file implements AllowPartial, which reads an archive even if writes are missing. For each range of keys, it
// starts from the newest base backup that has the range intact. It then merges in every readable page of the log
// segments and incremental backups.

// A salvageableCluster holds all of one cluster's uploads whose headers are readable, even if their pages are not.
type salvageableCluster struct {
	cluster    string
	origin     RestorePoint
	parent     *salvageableCluster
	begin, end int64
	// hasPlacement is set if the archive still has a record of the cluster's topology. Otherwise origin, partitions
	// and members are guesses.
	hasPlacement        bool
	partitions, members int
	bases, replayable   []*Upload // sorted by end time
	// expelled holds the nodes that were removed by force. It maps each node's UID to the epoch of the first
	// archived topology that shows the removal.
	expelled map[uint64]uint64
}

// salvageableClusters returns a salvageableCluster for each cluster that has data, with the newest cluster last.
func (c *Catalog) salvageableClusters() (all []*salvageableCluster) {
	byCluster := map[string]*salvageableCluster{}
	uploads := slices.DeleteFunc(slices.Collect(maps.Values(c.heads)), func(u *Upload) bool { return u == nil })
	slices.SortFunc(uploads, func(a, b *Upload) int {
		return cmp.Or(cmp.Compare(a.Through, b.Through), cmp.Compare(a.Random, b.Random))
	})
	for _, u := range uploads {
		if byCluster[u.Cluster] == nil {
			byCluster[u.Cluster] = &salvageableCluster{cluster: u.Cluster, begin: u.From, partitions: 1, expelled: map[uint64]uint64{}}
			all = append(all, byCluster[u.Cluster])
		}
		byCluster[u.Cluster].addUpload(u)
	}
	all = slices.DeleteFunc(all, func(r *salvageableCluster) bool { return r.end == 0 })
	for i, r := range all {
		if !r.hasPlacement && i > 0 {
			// The record of this cluster's origin is lost. Assume that it was restored from the previous cluster,
			// because only a restored cluster may write to an existing archive.
			r.origin = RestorePoint{Cluster: all[i-1].cluster, At: all[i-1].end, Generation: all[i-1].origin.Generation + 1}
		}
	}
	slices.SortStableFunc(all, func(a, b *salvageableCluster) int { return a.origin.Generation - b.origin.Generation })
	for i, r := range all {
		r.parent = findSalvageableCluster(all[:i], r.origin.Cluster)
	}
	return all
}

func findSalvageableCluster(all []*salvageableCluster, cluster string) *salvageableCluster {
	if i := slices.IndexFunc(all, func(r *salvageableCluster) bool { return r.cluster == cluster }); i >= 0 {
		return all[i]
	}
	return nil
}

func (r *salvageableCluster) addUpload(u *Upload) {
	if u.Kind == Placement {
		r.hasPlacement = true
		r.partitions = u.epoch.Ring.Partitions()
		r.members = len(u.epoch.Members)
		r.origin, _ = ParseRestorePoint(u.epoch.Origin) // Upload.decode has validated the origin.
		for i, m := range u.epoch.Members {
			if u.epoch.Standing(i).Expelled {
				r.expelled[m.UID] = min(cmp.Or(r.expelled[m.UID], never), u.Stream)
			}
		}
		return
	}
	r.begin = min(r.begin, u.From)
	r.end = u.Through
	if u.Kind == BaseBackup {
		r.bases = append(r.bases, u)
	} else {
		r.replayable = append(r.replayable, u)
	}
	if n := len(u.Extents); n > 0 && !r.hasPlacement {
		// Guess the number of partitions, which is a power of two, from the highest partition seen.
		r.partitions = max(r.partitions, 1<<bits.Len16(uint16(u.Extents[n-1].Last)))
	}
}

// partitionOfToken returns the partition that contains token, and the partition's last token.
func (r *salvageableCluster) partitionOfToken(token uint64) (p int, hi uint64) {
	shift := 64 - bits.Len(uint(r.partitions-1))
	return int(token >> shift), min(token|(1<<shift-1), store.LastToken)
}

func (r *salvageableCluster) planRead(c *Catalog, token uint64, completeUntil, restoreTime int64) readPlan {
	partition, hi := r.partitionOfToken(token)
	p := readPlan{hi: hi}
	epoch := uint64(0)
	var incomplete []*Upload
	if h := c.History(r.cluster); h != nil {
		incomplete = h.classOf[h.Epoch.Ring.Partition(token)].baseBackupsToSkip(completeUntil, restoreTime)
	}
	for _, u := range slices.Backward(r.bases) {
		x := u.rangeContainingPartition(partition)
		if x == nil || u.Through > restoreTime || slices.Contains(incomplete, u) {
			continue
		}
		isLost, through := c.unreadableTokenRanges(u).lookup(token)
		p.hi = min(p.hi, through)
		if !isLost {
			p.base = u
			p.horizon = x.Horizon
			epoch = u.Epoch
			break
		}
	}
	if p.base == nil && r.parent != nil {
		hi := p.hi
		p = r.parent.planRead(c, token, r.origin.Reached, r.origin.At)
		p.hi = min(p.hi, hi)
	}
	for _, u := range r.replayable {
		givenUp := cmp.Or(r.expelled[u.UID], never) < epoch
		if u.mayHaveRecordsNewerThan(p.horizon, restoreTime) && !givenUp {
			p.sources = append(p.sources, uploadToReplay{u, restoreTime})
		}
	}
	return p
}

// BestEffortViewAt is like ViewAt, but returns whatever can be read, even if writes are known to be missing.
func (c *Catalog) BestEffortViewAt(cluster string, at, now int64) (*PointInTimeView, error) {
	covered, err := c.viewAtWithoutLossCheck(cluster, at, now)
	if err == nil && at != 0 {
		covered.partial = true
		return c.ViewAtRestorePoint(covered.RestorePoint(false))
	}
	isBeyondHelp := errors.Is(err, errs.Incompatible) || (at != 0 && !errors.Is(err, errs.Corrupt))
	upTo := cmp.Or(at, never)
	all := slices.DeleteFunc(c.salvageableClusters(), func(r *salvageableCluster) bool {
		return !strings.HasPrefix(r.cluster, cluster) || r.begin > upTo
	})
	if isBeyondHelp || len(all) == 0 {
		return nil, err
	}
	r := all[len(all)-1]
	v := &PointInTimeView{At: min(upTo, r.end), catalog: c, history: c.History(r.cluster), salvage: r, partial: true}
	if v.history != nil {
		v.Reached = v.history.Covered.latestUpTo(upTo)
	}
	return v, nil
}

// catalogWithLostPagesMarked returns a copy of the catalog in which a damaged upload's unreadable pages are marked
// as lost. It checks all of the upload's pages in one pass, so that a read need not fail and retry for each.
func (v *PointInTimeView) catalogWithLostPagesMarked(ctx context.Context, defect *BadObjectError) (*Catalog, error) {
	next := *v.catalog
	upload := defect.name.partName(0)
	next.lost = map[Name]lostTokenRanges{}
	maps.Copy(next.lost, v.catalog.lost)
	next.lost[upload] = lostTokenRanges{{0, endToken}}
	_, wasRead := v.catalog.lost[upload]
	for _, u := range v.catalog.heads {
		if u == nil || u.partName(0) != upload || wasRead {
			continue
		}
		lost, err := next.remote.findUnreadablePages(ctx, u)
		if err != nil {
			return nil, err
		}
		next.lost[upload] = lost
	}
	return next.RefreshExcludingDefect(ctx, defect)
}

// MayLackWrites reports whether damage to the archive may have lost writes to the token range [lo, hi]. It
// considers only writes up to v.Reached, the time up to which the view is meant to be complete.
func (v *PointInTimeView) MayLackWrites(lo, hi uint64) bool {
	isCovered := v.history != nil
	for token := lo; isCovered && token <= min(hi, store.LastToken); {
		p, last := v.salvage.partitionOfToken(token)
		isCovered = v.history.classOf[p].covered.latestUpTo(v.At) >= max(v.Reached, 1)
		token = last + 1
	}
	if isCovered {
		return false
	}
	// If all damage to the archive has been traced to specific pages, only the keys in those pages can lack writes.
	c := v.catalog
	known := map[string]bool{}
	isHit := false
	for _, f := range c.Defects {
		if u := c.heads[f.name]; u != nil {
			known[f.text] = true
			isHit = isHit || c.unreadableTokenRanges(u).overlaps(lo, hi)
		}
	}
	return isHit || len(known) == 0 || slices.ContainsFunc(c.Defects, func(f *BadObjectError) bool { return !known[f.text] })
}
