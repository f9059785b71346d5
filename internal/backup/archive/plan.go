package archive

import (
	"slices"

	"example.com/kvstore/internal/store"
)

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

func (v *View) plan(token uint64) plan {
	if v.salvage != nil {
		return v.salvage.plan(v.catalog, token, v.Reached, v.At)
	}
	c := v.history.classOf[v.history.Epoch.Ring.Partition(token)]
	basedBy := v.At
	if v.onwards {
		basedBy = v.Reached
	}
	return c.planWith(c.baseFor(v.Reached, basedBy), token, v.At)
}

// baseFor gives the newest base that covers a time from reached to at, or was made in between. Such a one may have writes
// that no tail has, as when its node has dropped them and closed before others could archive them. The class covers reached.
func (c *class) baseFor(reached, at int64) *base {
	incomplete := c.incompleteBases(reached, at)
	i := len(c.bases) - 1
	for ; c.bases[i].covered.upTo(at) < reached; i-- {
		if b := &c.bases[i]; b.upload != nil && reached < b.ended && b.ended <= at && !slices.Contains(incomplete, b.upload) {
			break
		}
	}
	return &c.bases[i]
}

// incompleteBases gives the bases that may lack writes from before reached which an older one has. An owner that counts by
// its own base may have some above a later horizon that are in no tail or patch
// (TestANewerBaseThatCoversNothingHidesNoWriteOfAnOlderOne).
func (c *class) incompleteBases(reached, at int64) (found []*Upload) {
	for _, b := range slices.Backward(c.bases) {
		switch {
		case b.upload == nil:
		case b.covered.upTo(at) >= max(reached, 1):
			return found
		case Millis(b.horizon) < reached && !b.complete.has(reached):
			found = append(found, b.upload)
		}
	}
	return nil
}

func (c *class) planWith(b *base, token uint64, at int64) plan {
	p := plan{hi: store.LastToken, base: b.upload, horizon: b.horizon, ended: b.ended}
	if b.upload == nil && c.history.parent != nil {
		p = (&View{At: c.history.Origin.At, Reached: c.history.Origin.Reached, history: c.history.parent}).plan(token)
	}
	_, hi := c.history.Epoch.Ring.Range(c.history.Epoch.Ring.Partition(token))
	p.hi, p.sources = min(p.hi, hi), append(p.sources, c.sources(b, at)...)
	return p
}

// sources are the tails and patches that may have records of the class above a base, up to a time. They include
// those of owners that do not count, which may have writes that were made below a quorum.
func (c *class) sources(b *base, at int64) (found []source) {
	holders := map[uint64]bool{}
	for _, t := range c.terms {
		for _, i := range t.epoch.Holders(c.partition) {
			holders[t.epoch.Members[i].UID] = true
		}
		if t.forced && t.next <= b.epoch {
			clear(holders)
		}
	}
	for _, u := range slices.Concat(c.history.Tails, c.patches) {
		if holders[u.UID] && u.mayCount(b.horizon, at) {
			found = append(found, source{u, at})
		}
	}
	return found
}

// mayCount reports whether a tail or patch may have records above a horizon that were logged by a time.
func (u *Upload) mayCount(horizon uint64, at int64) bool {
	return u.Highest > horizon && u.From <= at && (u.Kind == Tail || u.Through <= at)
}
