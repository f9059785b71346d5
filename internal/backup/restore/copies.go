package restore

import (
	"cmp"
	"fmt"
	"path"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/internal/store/series"
	"example.com/kvstore/internal/wording"
	"example.com/kvstore/lsm"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/topology"
)

// Copies are open sources, which can be read by ranges of tokens.
type Copies struct {
	// Epoch is the newest that they know, and AsOf is as in a Verdict.
	Epoch *topology.Epoch
	AsOf  time.Time

	sources []*source
	cleanUp func()
}

// OpenWhole opens directories for a running node, which gives them a working directory. They must be a whole cluster.
func OpenWhole(life *run.Life, fsys vfs.FS, from []string, before time.Time, work string) (*Copies, error) {
	from, err := series.Choose(fsys, from, before)
	if err != nil {
		return nil, err
	}
	if err := store.RemoveAll(fsys, work); err != nil {
		return nil, errs.FromOpen(work, err)
	}
	hints, err := store.OpenIdle(life, store.Config{Dir: work, FS: fsys}, path.Join(work, "hints"))
	if err != nil {
		return nil, errs.FromOpen(work, err)
	}
	c := &Copies{cleanUp: func() {
		hints.Close()
		store.RemoveAll(fsys, work)
	}}
	err = c.open(life, fsys, hints, from, work, "", func(contents []*store.Contents) error {
		v, err := Judge(contents)
		if err == nil && v.Gaps != nil {
			return wording.Errorf("%w; add copies of other nodes, or make one directory of what there is with {Restore|'kvctl restore'}, and name that", v.Err())
		}
		c.AsOf = v.AsOf
		return err
	})
	if err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// open opens the sources with working directories under work, if admit finds them enough. Hints are not stored in
// the order of their keys. An empty engine sorts them, and is then one more source, so that horizons apply to them too.
func (c *Copies) open(life *run.Life, fsys vfs.FS, hints *store.Idle, from []string, work, cold string, checkSources func([]*store.Contents) error) error {
	var contents []*store.Contents
	for i, dir := range Distinct(from) {
		src := &source{dir: dir}
		c.sources = append(c.sources, src)
		if err := src.open(life, fsys, cold, path.Join(work, fmt.Sprint(i))); err != nil {
			return store.ExplainSource(src.dir, err)
		}
		contents = append(contents, src.contents)
		life.Logger.Info("kvstore: restoring", "source", dir, "node", src.contents.Node, "taken", src.contents.Taken)
	}
	if err := checkSources(contents); err != nil {
		return err
	}
	newest := store.Newest(contents)
	c.Epoch = newest.Place.Epoch
	for _, src := range c.sources {
		src.horizonValid = src.contents.Owned(newest)
		if err := src.copyHints(hints); err != nil {
			return store.ExplainSource(src.dir, err)
		}
	}
	c.sources = append(c.sources, &source{dir: hints.Store.Dir(), store: hints, borrowed: true, horizonValid: c.Epoch.Ring.NewSet()})
	return hints.Compact()
}

// Ceiling is above all that the nodes have stamped or promised.
func (c *Copies) Ceiling() (ceiling uint64) {
	for _, src := range c.sources {
		ceiling = max(ceiling, src.store.Ceiling())
	}
	return ceiling
}

// Read gives add one record for each key with a token from lo to hi, in the engine's order. Several calls
// may run at once.
func (c *Copies) Read(lo, hi uint64, add func(lsm.Record) error) error {
	var refused error
	err := mergeSources(c.sources, c.Epoch.Ring, lo, hi, func(rec lsm.Record) bool {
		refused = add(rec)
		return refused == nil
	})
	return cmp.Or(err, refused)
}

// Close closes the sources.
func (c *Copies) Close() {
	for _, src := range c.sources {
		src.close()
	}
	if c.cleanUp != nil {
		c.cleanUp()
	}
}
