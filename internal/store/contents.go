package store

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strconv"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/lsm"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/ring"
	"example.com/kvstore/topology"
	"example.com/kvstore/vclock"
)

// ErrNoMember is the reason why a directory has no Contents.
var ErrNoMember = errors.New("it holds no data of a cluster's member")

// Contents are what a checkpoint, or the directory of a stopped node, says about itself.
type Contents struct {
	Dir, Node string
	Place     *Place
	// Taken is when it had all that the node had. If that is Estimated it is its last stamp, or zero.
	Taken     time.Time
	Estimated bool
	// Lacking is the number of partitions of which it is known to lack something.
	Lacking int

	UID   uint64
	Chain []*topology.Epoch
	// Incomplete is as in Damage. Lost is the part of it of which any backup would have more.
	Incomplete, Lost ring.Set

	// Horizons has, for each partition, the stamp up to which a key that it lacks was deleted.
	Horizons []uint64
}

// Newest is the copy with the highest epoch.
func Newest(copies []*Contents) *Contents {
	return slices.MaxFunc(copies, func(a, b *Contents) int { return cmp.Compare(a.Place.Number, b.Place.Number) })
}

// Owned are the partitions for which c speaks beside a newer copy of its cluster. One from before
// a join says nothing about those that got new owners without a move.
func (c *Contents) Owned(newest *Contents) ring.Set {
	return c.Place.Owned.Without(newest.Place.joinedEmpty(c.Place.Epoch, newest.Chain))
}

// contents puts the last epoch of an idle store in force, and describes the store. Its engine has
// the damaged ranges, and its note is on fsys.
func (s *Store) contents(fsys vfs.FS, damaged []lsm.Range) (c *Contents, err error) {
	c = &Contents{Dir: s.cfg.Dir, Node: string(s.Keys.Get(keyNode)), Estimated: true}
	if c.Chain, _, err = s.LoadEpochs(); err != nil || len(c.Chain) == 0 {
		return nil, cmp.Or(err, ErrNoMember)
	}
	if c.UID, err = s.Keys.Number(keyUID); err != nil {
		return nil, err
	}
	c.Place = newPlace(c.Chain, c.UID)
	s.place.Store(c.Place)
	s.Moves.load(c.Place)
	c.Horizons, c.Incomplete, c.Lost = s.provenHorizons(damaged), touched(c.Place, damaged), s.lostSynced(damaged)
	if unloaded := ring.Set(s.Keys.Get(keyLoading)); unloaded.Len() > 0 {
		c.Incomplete, c.Lost = c.Incomplete.Union(unloaded), c.Lost.Union(unloaded)
	}

	missed := c.Place.Ring.NewSet()
	for _, digits := range s.Keys.Under(KeyExchange) {
		if p, err := strconv.ParseUint(digits, 10, 16); err == nil && int(p) < c.Place.Ring.Partitions() {
			missed.Add(int(p))
		}
	}
	pending := c.Place.Pulls
	if st := s.Moves.state.Load(); st != nil {
		pending = pending.Without(st.received)
	}
	note, err := readNote(fsys, c.Dir, c.UID)
	if err != nil {
		return nil, err
	}
	c.Lacking = max(note.Lacking, c.Place.Held.Intersect(missed.Union(pending).Union(c.Incomplete)).Len())
	switch {
	case note.Ready: // else the node may have run on an older copy without knowing
		c.Taken, c.Estimated = note.Taken, false
	case s.Clock.Resumed() > 0:
		c.Taken = vclock.StampTime(s.Clock.Resumed()).UTC()
	}
	return c, nil
}

// Inspect verifies the files of a checkpoint or a stopped node and describes it, without writing.
// files is nil if they could not be verified. An error says why Restore would not take it.
func Inspect(life *run.Life, fsys vfs.FS, dir, cold string) (c *Contents, files *lsm.Report, err error) {
	if err := CheckFinished(fsys, dir); err != nil {
		return nil, nil, err
	}
	if _, err := fsys.Stat(DataDir(dir)); dir == "" || errors.Is(err, fs.ErrNotExist) {
		return nil, nil, errs.Invalidf("%q holds no data; name a backup, a checkpoint or the directory of a stopped node", dir)
	}
	report, system, err := lsm.Inspect(fsys, DataDir(dir), cold)
	switch {
	case errors.Is(err, lsm.ErrLocked):
		return nil, nil, fmt.Errorf("%w: %s; stop the node, or check a checkpoint of it", errs.Locked, dir)
	case errors.Is(err, fs.ErrNotExist) && !hasEngine(fsys, dir):
		return nil, nil, fmt.Errorf("%w: %s has neither a manifest nor a finished checkpoint; it was cut short, or only partly copied", errs.Corrupt, dir)
	case err != nil:
		return nil, nil, errs.FromOpen(dir, err)
	case len(report.Problems) > 0:
		return nil, &report, ExplainSource(dir, fmt.Errorf("%w: %w", lsm.ErrCorrupt, report.Problems[0]))
	case report.Checkpoint && len(report.Orphans) > 0: // the engine refuses to open it
		return nil, &report, fmt.Errorf("%w: %s has files that are not of its checkpoint, such as %s; was one backup copied over another? Copy it again, into an empty directory", errs.Corrupt, dir, report.Orphans[0])
	}
	s := &Store{life: life, cfg: Config{Dir: dir, FS: fsys}}
	s.Horizons.store, s.Damage.store, s.Moves.store = s, s, s
	s.Keys.mu.records = map[string]lsm.Record{}
	for _, rec := range system {
		s.Keys.mu.records[string(rec.Key)] = rec
	}
	if err = s.openClock(); err == nil {
		c, err = s.contents(fsys, report.Damaged)
	}
	if err != nil {
		return nil, &report, ExplainSource(dir, err)
	}
	return c, &report, nil
}

// ExplainSource names a directory in the error of reading it, and says what to do.
func ExplainSource(dir string, err error) error {
	switch {
	case err == ErrNoMember:
		return errs.Invalidf("source %q: %w; leave it out if the node had not joined yet, or else name a directory that was given to {Backup, Checkpoint or Open|backup, checkpoint or serve}", dir, err)
	case errors.Is(err, lsm.ErrCorrupt):
		return fmt.Errorf("%w: source %s is damaged; leave it out, or use another copy: %w", errs.Corrupt, dir, err)
	case errors.Is(err, lsm.ErrInvalid):
		return errs.Invalidf("source %s cannot be read by itself; name the directory of its cold tables {as RestoreOptions.ColdDir|with --cold-dir}", dir)
	case errs.Is(err, errs.Corrupt, errs.Incompatible, errs.Invalid):
		return err
	case errs.Is(err, lsm.ErrLocked, lsm.ErrIncompatible):
		return errs.FromOpen(dir, err)
	}
	return fmt.Errorf("kvstore: reading %s: %w", dir, errs.FromEngine(err))
}
