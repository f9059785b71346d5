package archive

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"example.com/kvstore/internal/errs"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/internal/wording"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
)

// A View is the state of a cluster at one time. It is immutable.
type View struct {
	// At is the time up to which records count. Up to Reached no write that a quorum acknowledged is missing.
	At, Reached int64

	catalog *Catalog
	history *History
}

// ItemOf gives package backup the kvstore.Item of a record at a time. The root package sets it.
var ItemOf func(r *replica.KeyRecord, at time.Time) (any, error)

// A refusal is an error of a kind, in words of its own.
type refusal struct{ error, kind error }

func (r refusal) Error() string   { return r.error.Error() }
func (r refusal) Unwrap() []error { return []error{r.error, r.kind} }

func refusef(kind error, format string, a ...any) error {
	return refusal{wording.Errorf("kvstore: "+format, a...), kind}
}

// View gives the state at a time, or for 0 all that the archive has. cluster is the beginning of an id, and is
// needed only after a fork.
func (c *Catalog) View(cluster string, at, now int64) (*View, error) {
	histories, err := c.lineage(cluster)
	if err != nil {
		return nil, err
	}
	newest := histories[len(histories)-1]
	for _, h := range slices.Backward(histories) {
		if h.Covered.has(at) {
			return &View{at, at, c, h}, nil
		}
	}
	v := &View{at, newest.Covered.upTo(cmp.Or(at, never)), c, newest}
	if at == 0 {
		v.At = newest.end()
	}
	if v.Reached == 0 || at != 0 && (at > now || !newest.presumed.has(at)) || v.flawed(cluster) {
		return nil, c.uncovered(histories, at)
	}
	return v, nil
}

// flawed reports whether a flaw may be the reason why the view has not reached a later time.
func (v *View) flawed(cluster string) bool {
	return slices.ContainsFunc(v.catalog.Flaws, func(f *Flaw) bool {
		return f.name.Through > v.Reached && strings.HasPrefix(f.name.Cluster, cluster)
	})
}

// lineage gives the histories that a reader may choose from, of which there is at least one.
func (c *Catalog) lineage(cluster string) ([]*History, error) {
	named := slices.DeleteFunc(slices.Clone(c.Histories), func(h *History) bool { return !strings.HasPrefix(h.Cluster, cluster) })
	switch {
	case c.IsEmpty():
		return nil, refusef(errs.Invalid, "the archive is empty; check its address")
	case len(c.Histories) == 0:
		return nil, c.uncovered(nil, 0)
	case cluster == "":
		return c.Histories, c.Forked()
	case len(named) != 1:
		return nil, refusef(errs.Incompatible, "the archive has %d clusters with the id %s; its newest is another cluster, %s", len(named), cluster, c.Histories[len(c.Histories)-1].Cluster)
	}
	return named, nil
}

// Covered are the times that the named cluster, or any, can be restored to.
func (c *Catalog) Covered(cluster string) Spans {
	histories, _ := c.lineage(cluster)
	return coveredBy(histories)
}

func coveredBy(histories []*History) (all Spans) {
	for _, h := range histories {
		all = union(all, h.Covered)
	}
	return all
}

// uncovered explains why a time cannot be restored, and names the nearest ones that can.
func (c *Catalog) uncovered(histories []*History, at int64) error {
	what := "its latest state"
	if at != 0 {
		what = Format(at)
	}
	all, at := coveredBy(histories), cmp.Or(at, never)
	before, after := all.upTo(at), intersection(all, between(at, never))
	kind, cause, nearest := errs.DataLoss, "too few owners have archived their data, or objects are missing", "no time can be restored"
	switch {
	case before != 0 && after != nil:
		cause, nearest = "that time is not covered, since nodes or the bucket were away", "the nearest times that work are "+Format(before)+" and "+Format(after[0].From)
	case after != nil:
		cause, nearest = "that time is not covered, since the archive begins later", "the nearest time that works is "+Format(after[0].From)
	case before != 0:
		cause, nearest = "that time is not covered, since the archive ends earlier", "the nearest time that works is "+Format(before)
	}
	for _, f := range slices.Backward(c.Flaws) {
		if f.name.Through > before && (f.name.From <= at || all == nil) {
			kind, cause = f.kind, f.text
		}
	}
	return refusef(kind, "the archive cannot give %s: %s; %s", what, cause, nearest)
}

// Origin describes the view for a cluster that begins with it.
func (v *View) Origin(continues bool) Origin {
	o := Origin{Cluster: v.history.Cluster, At: v.At, Reached: v.Reached}
	for _, h := range v.catalog.Histories {
		o.Ceiling = max(o.Ceiling, h.Origin.Ceiling, h.highest)
		for _, u := range slices.Concat(h.Tails, h.scans) {
			o.Ceiling = max(o.Ceiling, u.Clock)
		}
		if continues {
			o.Generation = h.Origin.Generation + 1
		}
	}
	return o
}

// ViewOf is the reverse of View.Origin. It fails if the archive has lost what that needs.
func (c *Catalog) ViewOf(o Origin) (*View, error) {
	histories, err := c.lineage(o.Cluster)
	if err != nil {
		return nil, err
	}
	v := &View{o.At, o.Reached, c, histories[0]}
	if !v.history.Covered.has(o.Reached) || o.At > o.Reached && v.flawed(o.Cluster) {
		return nil, c.uncovered(histories, o.At)
	}
	return v, nil
}

// Flaws are those that the view does without.
func (v *View) Flaws() []*Flaw { return v.catalog.Flaws }

// Despite gives the same state after a read has failed, if the error is a Flaw and other objects make up for it.
func (v *View) Despite(ctx context.Context, failed error) (*View, error) {
	flaw, ok := errors.AsType[*Flaw](failed)
	if !ok {
		return nil, failed
	}
	c, err := v.catalog.Without(ctx, flaw)
	if err != nil {
		return nil, err
	}
	return c.ViewOf(v.Origin(false))
}

// Scan visits each key from the token lo to hi once, in order, also if objects are folded meanwhile.
func (v *View) Scan(ctx context.Context, lo, hi uint64, visit func(*replica.KeyRecord) error) error {
	for {
		r := v.NewReader(ctx, Between(lo, hi))
		err := func() error {
			defer r.Close()
			return r.Read(lo, hi, Sink{Record: func(rec *replica.KeyRecord) error {
				lo = lsm.Token(rec.Key) + 1 // no object is read between the keys of one token
				return visit(rec)
			}})
		}()
		if err == nil {
			return nil
		}
		v, err = v.Despite(ctx, err)
		if err != nil {
			return err
		}
	}
}

// A plan says where the keys are from some token up to hi.
type plan struct {
	hi      uint64
	base    *Upload // or nil
	horizon uint64
	ended   int64
	sources []source
}

// A source is an upload whose records count if they were logged by the time cut.
type source struct {
	*Upload
	cut int64
}

// plan takes the newest base that covers a time from reached to at. The history covers reached.
func (h *History) plan(token uint64, reached, at int64) plan {
	c := h.classOf[h.Epoch.Ring.Partition(token)]
	i := len(c.bases) - 1
	for c.bases[i].covered.upTo(at) < reached {
		i--
	}
	return c.planWith(&c.bases[i], token, at)
}

func (c *class) planWith(b *base, token uint64, at int64) plan {
	p := plan{hi: store.LastToken, base: b.upload, horizon: b.horizon, ended: b.ended}
	if b.upload == nil && c.parent != nil {
		p = c.parent.plan(token, c.Origin.Reached, c.Origin.At)
	}
	_, hi := c.Epoch.Ring.Range(c.Epoch.Ring.Partition(token))
	p.hi, p.sources = min(p.hi, hi), append(p.sources, c.sources(b, at)...)
	return p
}
