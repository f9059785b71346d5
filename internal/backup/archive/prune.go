package archive

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
)

// orphanPatience is how long parts may be seen without a head before their upload is taken to have failed.
const orphanPatience = 24 * time.Hour

// A Pruner deletes what no time within Keep needs. Several may work at once, since each only deletes what the
// uploads that it keeps make obsolete.
type Pruner struct {
	Keep time.Duration
	// Rest is called between pages and between deletes, and ends the work if it fails.
	Rest func() error

	first           int64 // the time of the first call
	firstAt         time.Time
	verified        map[Name]int64   // when
	orphans         map[string]int64 // since when
	placementCopies map[Name]key
	deleted         map[Name]bool // by the last call
}

// Prune works for the newest cluster of an archive. It deletes nothing after a fork, or if it lacks a key. Before
// an upload goes, it reads the ones that take its place.
func (p *Pruner) Prune(ctx context.Context, c *Catalog, cluster string, now int64) error {
	p.deleted = map[Name]bool{}
	if c.Histories[len(c.Histories)-1].Cluster != cluster || c.Forked() != nil ||
		slices.ContainsFunc(c.Flaws, func(f *Flaw) bool { return f.kind == errs.Incompatible }) {
		return nil
	}
	obsolete, replacements := c.obsolete(p.KeepFrom(c, now), Grace(p.Keep).Milliseconds())
	obsolete, err := p.withoutPlacementCopies(ctx, c, obsolete, replacements)
	if err != nil {
		return err
	}
	if len(obsolete) == 0 {
		replacements = nil
	}
	for _, h := range c.Histories {
		for _, u := range h.Tails {
			if slices.ContainsFunc(c.folded, u.includes) {
				replacements = append(replacements, u)
			}
		}
	}
	if err := p.verify(ctx, c, replacements, now); err != nil {
		return err
	}
	names := p.expiredOrphans(c, now)
	for _, n := range slices.Concat(obsolete, c.folded) {
		p.deleted[n] = true
		names = append(names, n.String())
		for i := 0; c.listed[n.part(i)]; i++ {
			names = append(names, n.part(i).String())
		}
	}
	for _, name := range names {
		if err := errors.Join(c.remote.delete(ctx, name), p.Rest()); err != nil {
			return err
		}
	}
	return nil
}

// Deleted reports whether the last call of Prune, which has succeeded, has deleted an upload that its catalog still has.
func (p *Pruner) Deleted(n Name) bool { return p.deleted[n] }

// withoutPlacementCopies leaves out the other nodes' copies of a placement, which stay in case the one that is read gets
// damaged. One that is flawed goes, and so does one with another key, or that key would be needed for ever.
func (p *Pruner) withoutPlacementCopies(ctx context.Context, c *Catalog, names []Name, replacements []*Upload) (rest []Name, err error) {
	placementCopies := map[Name]key{}
	for _, n := range names {
		i := slices.IndexFunc(replacements, func(u *Upload) bool {
			return n.Kind == Placement && u.includes(n) && u.Through-n.Through < Grace(p.Keep).Milliseconds()
		})
		sealedWith, isIntact := p.placementCopies[n]
		if i >= 0 && !isIntact {
			u, err := c.remote.Head(ctx, n)
			if _, flawed := errors.AsType[*Flaw](err); err != nil && !flawed {
				return nil, err
			} else if err == nil {
				sealedWith, isIntact = u.key, true
			}
		}
		if i >= 0 && isIntact && sealedWith.id == replacements[i].key.id {
			placementCopies[n] = sealedWith
		} else {
			rest = append(rest, n)
		}
	}
	p.placementCopies = placementCopies
	return rest, nil
}

// KeepFrom is the earliest time to keep. It honours the Keep that each tail was written with, so that a node
// which lacks the option deletes no history. Nor does a clock that leaps ahead while this node runs.
func (p *Pruner) KeepFrom(c *Catalog, now int64) int64 {
	if p.first == 0 {
		p.first, p.firstAt = now, run.Now()
	}
	now = min(now, p.first+run.Since(p.firstAt).Milliseconds())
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

func (p *Pruner) verify(ctx context.Context, c *Catalog, uploads []*Upload, now int64) error {
	if p.verified == nil {
		p.verified = map[Name]int64{}
	}
	maps.DeleteFunc(p.verified, func(_ Name, at int64) bool { return now-at > Grace(p.Keep).Milliseconds() })
	for _, u := range uploads {
		if p.verified[u.Name] != 0 {
			continue
		}
		if _, err := c.remote.Head(ctx, u.Name); err != nil {
			return err
		}
		if err := c.remote.Verify(ctx, u, p.Rest); err != nil {
			return err
		}
		p.verified[u.Name] = now
	}
	return nil
}

// expiredOrphans names the parts and files of uploads that have not ended. The parts of a fold have the time of its
// oldest tail, so their names do not tell their age.
func (p *Pruner) expiredOrphans(c *Catalog, now int64) (names []string) {
	headed := map[Name]bool{}
	for _, n := range c.headNames() {
		headed[n.part(0)] = true
	}
	orphans := maps.Clone(c.unfinished)
	for n := range c.listed {
		if !headed[n.part(0)] {
			orphans[n.String()] = n
		}
	}
	seen := map[string]int64{}
	for _, name := range slices.Sorted(maps.Keys(orphans)) {
		seen[name] = cmp.Or(p.orphans[name], now)
		patience := orphanPatience
		if now-orphans[name].From > (3*p.Keep + orphanPatience).Milliseconds() { // nodes may never run for a whole day
			patience = time.Hour
		}
		if now-seen[name] > patience.Milliseconds() {
			names = append(names, name)
		}
	}
	p.orphans = seen
	return names
}

// obsolete gives the heads without which all times since keepFrom stay covered, in the order in which to delete
// them, and the uploads that this relies on.
func (c *Catalog) obsolete(keepFrom, spacing int64) (names []Name, replacements []*Upload) {
	heads, inherited := c.headNames(), map[*History]int64{}
	for i, h := range slices.Backward(c.Histories) {
		from := min(keepFrom, cmp.Or(inherited[h], never))
		if i == len(c.Histories)-1 {
			from = min(from, h.Covered.Last())
		}
		if from <= 0 { // nothing can be restored, so every object may be the last of its kind
			return nil, nil
		}
		kept, oldest := map[*Upload]bool{}, from
		for _, class := range h.classes {
			for _, b := range class.keep(from, spacing) {
				kept[b.upload], oldest = true, min(oldest, Millis(b.horizon))
			}
		}
		if keepsFirstState := kept[nil]; keepsFirstState && h.parent != nil {
			inherited[h.parent] = min(cmp.Or(inherited[h.parent], never), h.Origin.Reached)
		}
		for _, n := range heads {
			switch u := c.heads[n]; {
			case n.Cluster != h.Cluster:
			case u != nil && kept[u]:
				replacements = append(replacements, u)
			case n.Kind == Placement && u != nil && h.refersTo(n.Stream, oldest):
				replacements = append(replacements, u)
			case n.Kind == Base && h.wouldBeMissed(n, oldest):
			case n.Through < oldest, n.Kind == Base && slices.Contains(h.scans, u):
				names = append(names, n)
			}
		}
	}
	order := map[Kind]int{Base: -1, Placement: 1} // so that a pruner which is interrupted leaves no flaw
	slices.SortStableFunc(names, func(a, b Name) int { return cmp.Or(order[a.Kind]-order[b.Kind], cmp.Compare(a.Through, b.Through)) })
	return names, replacements
}

// wouldBeMissed reports whether a check would take a base for lost if it were deleted. Other bases may cover its
// partitions, while the cluster as a whole is not covered that far: see absent. Tails before oldest go too, and miss nothing.
func (h *History) wouldBeMissed(base Name, oldest int64) bool {
	last := h.LastTail(base.UID)
	return last != nil && last.Through >= oldest && base.Through >= last.Scanned && base.Through > h.Covered.Last()
}

// refersTo reports whether a tail since that time may need a placement.
func (h *History) refersTo(placement uint64, since int64) bool {
	return slices.ContainsFunc(h.Tails, func(u *Upload) bool {
		return u.Through >= since && slices.ContainsFunc(u.Marks, func(m Mark) bool { return m.Epoch > 0 && m.Placement <= placement })
	})
}

// keep chooses the bases that cover all that is covered since a time. Of those that only make a restore faster it
// keeps the newest, and one for each spacing.
func (c *class) keep(since, spacing int64) (kept []base) {
	if len(c.bases) == 0 || c.end() < since {
		return nil
	}
	window, first := between(since, never), len(c.bases)-1
	needed := intersection(c.covered, window)
	for covered := c.bases[first].covered; !covered.includes(needed); covered = union(covered, c.bases[first].covered) {
		first--
	}
	var covered Spans
	for i, b := range c.bases[first:] {
		// A newer base that covers nothing yet takes no other one's place.
		replaced := slices.ContainsFunc(c.bases[first+i+1:], func(next base) bool { return next.covered != nil })
		if i == 0 || !replaced || !covered.includes(intersection(b.covered, window)) || b.ended-kept[len(kept)-1].ended >= spacing {
			kept, covered = append(kept, b), union(covered, b.covered)
		}
	}
	return kept
}
