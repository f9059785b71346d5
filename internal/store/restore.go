package store

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"iter"
	"path"
	"sync/atomic"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/lsm"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/ring"
	"example.com/kvstore/topology"
	"example.com/kvstore/vclock"
)

const (
	// UnfinishedDir is where a restore builds the engine. One rename makes it the DataDir.
	UnfinishedDir = "restore.tmp"
	// IdleSlices is the number of slices of a new engine, as in every node.
	IdleSlices      = 8
	idleMemoryBytes = 16 << 20
)

// An Idle store serves nobody and purges nothing. Package restore reads some and fills another.
type Idle struct{ Store *Store }

// OpenIdle opens the engine in dir.
func OpenIdle(life *run.Life, cfg Config, dir string) (_ *Idle, err error) {
	s := &Store{life: life, cfg: cfg, Self: Self{ID: cfg.NodeID}}
	o := &lsm.Options{FS: cfg.FS, MemoryBytes: idleMemoryBytes, Slices: IdleSlices, ColdDir: cfg.ColdDir, ColdAfter: cfg.ColdAfter,
		Horizon: func(uint64) vclock.Dot { return vclock.Dot{} }}
	s.tree, err = lsm.Open(dir, o)
	if err != nil {
		return nil, err
	}
	s.Keys.tree = s.tree
	s.Horizons.store = s
	s.Damage.store = s
	s.Moves.store = s
	s.Throttle.Init(nil)
	s.Keys.flushing = run.NewSemaphore(1)
	if err := cmp.Or(s.Keys.load(), s.openClock()); err != nil {
		return nil, errors.Join(err, s.tree.Close())
	}
	return &Idle{s}, nil
}

// Close closes the engine, and records nothing.
func (s *Idle) Close() error { return s.Store.tree.Close() }

// Describe gives the contents of a store that is to be read, whose note is on fsys. It empties the
// memtables, so that only one source's log is in memory.
func (s *Idle) Describe(fsys vfs.FS) (*Contents, error) {
	c, err := s.Store.loadContents(fsys, s.Store.tree.Damaged())
	if err != nil {
		return nil, err
	}
	return c, s.Store.tree.Flush()
}

// Format is that of the directory, which is never below that of its epochs.
func (s *Idle) Format() int { return s.Store.tree.Format() }

// Ceiling is above all that the store's node has stamped, closed or promised.
func (s *Idle) Ceiling() uint64 { return s.Store.Clock.Resumed() }

// Add stores records in any order, without judging them.
func (s *Idle) Add(batch []lsm.Record) error { return s.Store.tree.Apply(batch) }

// Compact must come between Add and Ingest, which may be refused otherwise.
func (s *Idle) Compact() error { return errs.FromEngine(s.Store.tree.Compact(context.Background())) }

// Ingest writes records, in the engine's order, directly into tables.
func (s *Idle) Ingest(records iter.Seq[lsm.Record]) error {
	return errs.FromEngine(s.Store.tree.Ingest(records))
}

// FoundLike makes the store the only member of a new cluster with the settings of old.
// If that were left to Open, a node with Seeds would ask to join the old cluster.
func (s *Idle) FoundLike(old *topology.Epoch, format int, ceiling uint64) error {
	if err := s.Store.loadOrCreateIdentity(); err != nil {
		return err
	}
	id := s.Store.tree.Identity() // The engine's identity is random, so it can serve as the cluster's.
	self := topology.Member{UID: s.Store.Self.UID, Node: ring.Node{ID: s.Store.Self.ID, Weight: 1}}
	first, err := topology.Bootstrap(id, s.Store.cfg.Cluster, self, old.Ring.Partitions(), old.Ring.N(), old.Sloppy)
	if err != nil {
		return errs.Invalidf("%w", err)
	}
	first.Ballots = format >= 3
	first.Roles = format >= 4
	if err := s.Store.RaiseFormat(first.Format()); err != nil {
		return err
	}
	chain := []*topology.Epoch{first}
	s.Store.place.Store(newPlace(chain, self.UID))
	return errs.FromEngine(s.Store.Keys.Set(append(epochSettings(nil, chain), Number(keyCeiling, ceiling))...))
}

// RemoveAll removes a file or a directory with its contents, or as much of them as it can.
func RemoveAll(fsys vfs.FS, name string) error {
	err := fsys.Remove(name)
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if errors.Is(err, fs.ErrPermission) { // The name may be a symbolic link, which List would follow.
		return err
	}
	names, _ := fsys.List(name) // if it fails, so does the last Remove
	var first error
	for _, child := range names {
		first = cmp.Or(first, RemoveAll(fsys, path.Join(name, child)))
	}
	if first != nil {
		return first
	}
	if err := fsys.Remove(name); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// keyLoading holds the partitions that are Pending, a bit each.
const keyLoading = "restore/pending"

// Loading is the part of a restored cluster's data that this founder has yet to load. Until it has all, it takes no
// writes and is not read (rule: load-first).
type Loading struct {
	store   *Store
	pending atomic.Pointer[ring.Set]
	saving  run.Semaphore // held while pending is changed and saved
}

// Pending are the partitions that are left, or nil.
func (l *Loading) Pending() ring.Set {
	if set := l.pending.Load(); set != nil {
		return *set
	}
	return nil
}

func (l *Loading) set(pending ring.Set) {
	if pending.Len() == 0 {
		l.pending.Store(nil)
	} else {
		l.pending.Store(&pending)
	}
}

// begin gives what has to be saved with a directory's first epoch. A restored cluster has data from the start, so
// only its founders and the replacements of lost directories own anything then.
func (l *Loading) begin(first *Place) []Setting {
	s := l.store
	if first.Origin == "" {
		return nil
	}
	s.JoinFence.HasData()
	if first.Predecessors(s.Self.UID) != nil {
		return []Setting{{keyLoading, first.Ring.NewSet()}}
	}
	l.set(first.Owned)
	return []Setting{{keyLoading, first.Owned}}
}

// resume takes up what an earlier start has left to load. If damage may have taken the note that all was loaded,
// the node heals from the other owners instead: it may lack partitions, and loading again could bring deleted keys back.
func (l *Loading) resume(place *Place) error {
	s := l.store
	if place.Origin == "" {
		return nil
	}
	s.JoinFence.HasData()
	pending := ring.Set(s.Keys.Get(keyLoading))
	notedAsLoaded := pending != nil && pending.Len() == 0
	if notedAsLoaded || !s.Damage.KeysLost() {
		l.set(pending)
		return nil
	}
	if err := s.tree.Doubt(0, LastToken, false); err != nil {
		return err
	}
	s.Damage.signalLoss()
	return s.Keys.setOrDefer(Setting{keyLoading, place.Ring.NewSet()})
}

// Ingest stores all that fill gives to the intake, and then notes that the partitions which it names are loaded.
// After a crash between the two they are loaded again, which changes nothing. Several calls may run at once.
func (l *Loading) Ingest(fill func(*lsm.Intake) (ring.Set, error)) error {
	s := l.store
	var loaded ring.Set
	err := s.tree.Import(func(in *lsm.Intake) (err error) {
		loaded, err = fill(in)
		return err
	})
	if err != nil {
		return errs.FromEngine(err)
	}
	if err := s.Clock.CoverLast(); err != nil { // The loaded stamps are inherited ones.
		return err
	}
	l.saving.Lock()
	defer l.saving.Unlock()
	rest := l.Pending().Without(loaded)
	if err := s.Keys.Set(Setting{keyLoading, rest}); err != nil {
		return errs.FromEngine(err)
	}
	l.set(rest)
	s.tree.HorizonMoved() // Compactions have waited for the last partition.
	return nil
}
