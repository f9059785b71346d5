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

// This file reads an archive without regard to coverage, for AllowPartial. Each token comes from the newest base
// that still has its page, joined with every page of tails and patches that can be read.

// A salvageSet is the uploads of one cluster whose headers can be read, whatever else is wrong with them.
type salvageSet struct {
	cluster    string
	origin     Origin
	parent     *salvageSet
	begin, end int64
	// hasPlacement says that a placement is left. Else origin, partitions and members are guesses.
	hasPlacement           bool
	partitions, members    int
	bases, tailsAndPatches []*Upload         // in the order of their Through
	expelled               map[uint64]uint64 // the first placement in which a UID was
}

// salvageClusters gives that of each cluster that has data, the newest last.
func (c *Catalog) salvageClusters() (all []*salvageSet) {
	byCluster := map[string]*salvageSet{}
	uploads := slices.DeleteFunc(slices.Collect(maps.Values(c.heads)), func(u *Upload) bool { return u == nil })
	slices.SortFunc(uploads, func(a, b *Upload) int {
		return cmp.Or(cmp.Compare(a.Through, b.Through), cmp.Compare(a.Random, b.Random))
	})
	for _, u := range uploads {
		if byCluster[u.Cluster] == nil {
			byCluster[u.Cluster] = &salvageSet{cluster: u.Cluster, begin: u.From, partitions: 1, expelled: map[uint64]uint64{}}
			all = append(all, byCluster[u.Cluster])
		}
		byCluster[u.Cluster].add(u)
	}
	all = slices.DeleteFunc(all, func(r *salvageSet) bool { return r.end == 0 })
	for i, r := range all {
		if !r.hasPlacement && i > 0 { // a cluster is admitted to an archive only if it was restored from there
			r.origin = Origin{Cluster: all[i-1].cluster, At: all[i-1].end, Generation: all[i-1].origin.Generation + 1}
		}
	}
	slices.SortStableFunc(all, func(a, b *salvageSet) int { return a.origin.Generation - b.origin.Generation })
	for i, r := range all {
		r.parent = findSalvageSet(all[:i], r.origin.Cluster)
	}
	return all
}

func findSalvageSet(all []*salvageSet, cluster string) *salvageSet {
	if i := slices.IndexFunc(all, func(r *salvageSet) bool { return r.cluster == cluster }); i >= 0 {
		return all[i]
	}
	return nil
}

func (r *salvageSet) add(u *Upload) {
	if u.Kind == Placement {
		r.hasPlacement, r.partitions, r.members = true, u.epoch.Ring.Partitions(), len(u.epoch.Members)
		r.origin, _ = ParseOrigin(u.epoch.Origin) // decode has checked it
		for i, m := range u.epoch.Members {
			if u.epoch.Standing(i).Expelled {
				r.expelled[m.UID] = min(cmp.Or(r.expelled[m.UID], never), u.Stream)
			}
		}
		return
	}
	r.begin = min(r.begin, u.From)
	r.end = u.Through
	if u.Kind == Base {
		r.bases = append(r.bases, u)
	} else {
		r.tailsAndPatches = append(r.tailsAndPatches, u)
	}
	if n := len(u.Extents); n > 0 && !r.hasPlacement { // the number of partitions is a power of two
		r.partitions = max(r.partitions, 1<<bits.Len16(uint16(u.Extents[n-1].Last)))
	}
}

// partition gives that of a token, and its last token.
func (r *salvageSet) partition(token uint64) (p int, hi uint64) {
	shift := 64 - bits.Len(uint(r.partitions-1))
	return int(token >> shift), min(token|(1<<shift-1), store.LastToken)
}

func (r *salvageSet) planRead(c *Catalog, token uint64, reached, at int64) readPlan {
	partition, hi := r.partition(token)
	p := readPlan{hi: hi}
	epoch := uint64(0)
	var incomplete []*Upload
	if h := c.History(r.cluster); h != nil {
		incomplete = h.classOf[h.Epoch.Ring.Partition(token)].incompleteBases(reached, at)
	}
	for _, u := range slices.Backward(r.bases) {
		x := u.extentOf(partition)
		if x == nil || u.Through > at || slices.Contains(incomplete, u) {
			continue
		}
		isLost, through := c.lostTokensOf(u).lookup(token)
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
	for _, u := range r.tailsAndPatches {
		givenUp := cmp.Or(r.expelled[u.UID], never) < epoch
		if u.mayHaveRecordsAbove(p.horizon, at) && !givenUp {
			p.sources = append(p.sources, recordSource{u, at})
		}
	}
	return p
}

// PartialView is View that gives all that is left, also if writes are known to be missing.
func (c *Catalog) PartialView(cluster string, at, now int64) (*View, error) {
	covered, err := c.coveredView(cluster, at, now)
	if err == nil && at != 0 {
		covered.partial = true
		return c.ViewOf(covered.Origin(false))
	}
	isBeyondHelp := errors.Is(err, errs.Incompatible) || (at != 0 && !errors.Is(err, errs.Corrupt))
	upTo := cmp.Or(at, never)
	all := slices.DeleteFunc(c.salvageClusters(), func(r *salvageSet) bool { return !strings.HasPrefix(r.cluster, cluster) || r.begin > upTo })
	if isBeyondHelp || len(all) == 0 {
		return nil, err
	}
	r := all[len(all)-1]
	v := &View{At: min(upTo, r.end), catalog: c, history: c.History(r.cluster), salvage: r, partial: true}
	if v.history != nil {
		v.Reached = v.history.Covered.latestUpTo(upTo)
	}
	return v, nil
}

// withoutLostPages is Despite for a view of a salvage. It reads all of the flawed upload, so that each costs one more try at most.
func (v *View) withoutLostPages(ctx context.Context, defect *Flaw) (*Catalog, error) {
	next, upload := *v.catalog, defect.name.partName(0)
	next.lost = map[Name]lostTokens{upload: {{0, endToken}}}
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
	for name, lost := range v.catalog.lost {
		if name != upload {
			next.lost[name] = lost
		}
	}
	return next.Without(ctx, defect)
}

// Lacks reports whether a partial view may lack writes from before the time reached, to keys from the token lo to hi.
func (v *View) Lacks(lo, hi uint64) bool {
	isCovered := v.history != nil
	for token := lo; isCovered && token <= min(hi, store.LastToken); {
		p, last := v.salvage.partition(token)
		isCovered = v.history.classOf[p].covered.latestUpTo(v.At) >= max(v.Reached, 1)
		token = last + 1
	}
	if isCovered {
		return false
	}
	// If all that is wrong are known pages, the other tokens are complete.
	c := v.catalog
	known := map[string]bool{}
	isHit := false
	for _, f := range c.Flaws {
		if u := c.heads[f.name]; u != nil {
			known[f.text], isHit = true, isHit || c.lostTokensOf(u).overlaps(lo, hi)
		}
	}
	return isHit || len(known) == 0 || slices.ContainsFunc(c.Flaws, func(f *Flaw) bool { return !known[f.text] })
}
