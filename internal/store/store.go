package store

import (
	"encoding/binary"
	"errors"
	"path"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/pace"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/store/clock"
	"example.com/kvstore/internal/store/throttle"
	"example.com/kvstore/internal/wording"
	"example.com/kvstore/lsm"
	"example.com/kvstore/lsm/vfs"
)

// What the formats can hold.
const (
	MaxKeyBytes    = 1<<16 - 1
	MaxValueBytes  = 8 << 20
	MaxRecordBytes = 2 * MaxValueBytes // all siblings of a key together
)

// scrubRate is how many bytes a second are read in the background to find damage that
// no request has met: a terabyte takes 3 days.
const scrubRate = 4 << 20

// A Config has the options that concern the directory. Fields without a comment are
// those of kvstore.Options.
type Config struct {
	Dir                     string
	FS                      vfs.FS
	Sync                    lsm.SyncPolicy
	MemoryBytes             int64
	ColdDir                 string
	ColdAfter               time.Duration
	ColdBottom, Zstd        bool
	NodeID, Cluster, Listen string
	N                       int
	Seed                    uint64
	Rejoin                  bool
	// Deserted says that the directory is no owner's, and that the owners of its cluster are gone. It is set aside.
	Deserted bool
	// HasSeeds says that there are nodes to get lost data back from.
	HasSeeds bool
	// Volatile says that the directory ends with the store.
	Volatile bool
	// GroupDone is called on the log's goroutine after the Done of all writes of a group.
	GroupDone func()
}

// A Store is an open data directory.
type Store struct {
	Self      Self
	Keys      Keys
	Clock     clock.Clock
	JoinFence JoinFence
	Horizons  Horizons
	Sums      Sums
	Damage    Damage
	Moves     Moves
	Ballots   Ballots
	Hold      Hold
	Loading   Loading
	Throttle  throttle.Throttle

	life        *run.Life
	cfg         Config
	tree        *lsm.Tree
	readers     *run.Workers
	peerReaders *run.Workers
	readQueue   throttle.ReadQueue
	noOpChecks  *run.Workers
	tap         func(lsm.Record) // see Tap

	place         atomic.Pointer[Place]     // nil before the first epoch is known
	noSpaceAt     atomic.Pointer[time.Time] // see LacksSpace
	walActiveAt   atomic.Int64              // see walRecentlyActive; Unix nanoseconds
	expiredBefore atomic.Int64              // see SetExpiredBefore
	entering      atomic.Bool               // a new epoch is coming into force
	// barrier counts the writes that were checked and are not in the log yet. Whoever changes what they
	// were checked against drains it.
	barrier run.Passage
	// changing is held, across the sync, by whoever changes the place or the horizons.
	changing run.Semaphore
}

// Open opens the directory, or creates it, and counts the start. One that is to make way for an
// empty one is set aside first.
func Open(life *run.Life, cfg Config) (*Store, error) {
	s, err := openDir(life, cfg)
	if err != nil {
		return nil, err
	}
	join := s.epochToRejoin()
	if join == nil {
		return s, nil
	}
	if err := s.setAside(join); err != nil {
		return nil, err
	}
	return openDir(life, cfg)
}

func openDir(life *run.Life, cfg Config) (*Store, error) {
	s := &Store{life: life, cfg: cfg, readers: run.NewWorkers(MaxReaders), changing: run.NewSemaphore(1)}
	s.peerReaders = run.NewWorkers(run.MaxWorkers)
	s.noOpChecks = run.NewWorkers(maxNoOpChecks)
	s.Self = Self{ID: cfg.NodeID, Named: cfg.NodeID != "", seed: cfg.Seed, listen: cfg.Listen}
	s.Moves.tables = run.NewSemaphore(1)
	s.Horizons.store = s
	s.Sums.store = s
	s.Moves.store = s
	s.Ballots.store = s
	s.Damage = Damage{store: s, lossSignal: run.NewSignal(), quarantined: run.NewSignal(), markingStale: run.NewSemaphore(1)}
	s.Hold.store, s.Hold.saving = s, run.NewSemaphore(1)
	s.Loading.store, s.Loading.saving = s, run.NewSemaphore(1)
	s.Horizons.opened = run.Now()
	var cores *run.IdleMeter
	if cfg.Seed == 0 { // With a seed the run has to be repeatable, whatever the machine does.
		cores = run.NewIdleMeter()
	}
	s.Throttle.Init(cores)
	if err := vfs.MakeDir(cfg.FS, cfg.Dir); errors.Is(err, lsm.ErrNoSpace) {
		return nil, errs.FromOpen(cfg.Dir, err)
	} else if err != nil {
		return nil, errs.BadDirectory(cfg.Dir, err)
	}
	if _, err := cfg.FS.Stat(path.Join(cfg.Dir, UnfinishedDir)); err == nil {
		return nil, wording.Errorf("%w: a {Restore|restore} into %s has not finished; {call it|run 'kvctl restore'} again", errs.Corrupt, cfg.Dir)
	}
	if err := CheckFinished(cfg.FS, cfg.Dir); err != nil {
		return nil, err
	}
	if err := s.checkNotBackupParent(); err != nil {
		return nil, err
	}
	if err := checkDirDepth(cfg.FS, cfg.Dir); err != nil {
		return nil, err
	}
	s.Self.FromCopy = isCheckpoint(cfg.FS, cfg.Dir)
	if err := s.checkWiped(); err != nil {
		return nil, err
	}
	if err := s.openEngine(); err != nil {
		return nil, errs.FromOpen(cfg.Dir, err)
	}
	if err := s.load(); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

// DataDir is where the engine of the node in dir has its files.
func DataDir(dir string) string { return path.Join(dir, "data") }

func (s *Store) openEngine() (err error) {
	s.Damage.replicated = s.mayBeReplicated()
	o := &lsm.Options{
		FS: s.cfg.FS, Sync: s.cfg.Sync, ColdDir: s.cfg.ColdDir, ColdAfter: s.cfg.ColdAfter, ColdBottom: s.cfg.ColdBottom, ZstdBottom: s.cfg.Zstd,
		Now: s.life.Clock, Logger: s.life.Logger, GroupDone: s.cfg.GroupDone,
		// The rest is for the queues to peers.
		MemoryBytes: s.cfg.MemoryBytes - s.cfg.MemoryBytes/16,
		// Room for a burst of large values, before calls are refused.
		LogBufferBytes:      int(min(s.cfg.MemoryBytes/16, 2*MaxValueBytes)),
		Horizon:             s.Horizons.purgeableUpTo,
		Loading:             func() bool { return s.Loading.Pending() != nil },
		ExpiredBefore:       s.expiredBefore.Load,
		HeaderBytes:         headerBytes,
		Vital:               isAllowedOnFullDisk,
		Stagger:             s.Damage.replicated,
		Isolate:             s.Damage.replicated,
		OnDamage:            s.Damage.Found,
		ScrubBytesPerSecond: scrubRate,
		Rest:                func(worked time.Duration) time.Duration { return s.Throttle.Rest(pace.Routine, worked) },
	}
	if s.cfg.Seed != 0 { // Without a seed the engine draws its own random numbers.
		wall := uint64(s.life.Clock().UnixNano())
		draw := s.Self.Rand(wall)
		binary.LittleEndian.PutUint64(o.Identity[:8], draw.Uint64())
		binary.LittleEndian.PutUint64(o.Identity[8:], draw.Uint64())
		o.Random = s.Self.Rand(run.Mix(wall)).Uint64
	}
	s.tree, err = lsm.Open(DataDir(s.cfg.Dir), o)
	return err
}

// load reads what earlier starts left.
func (s *Store) load() error {
	s.Keys.tree, s.Keys.flushing = s.tree, run.NewSemaphore(1)
	if err := s.Damage.loadKeys(); err != nil {
		return errs.FromOpen(s.cfg.Dir, err)
	}
	s.Self.FromCopy = s.Self.FromCopy || s.isUnstartedBackup()
	if err := s.Damage.markUnsyncedLoss(); err != nil {
		return errs.FromOpen(s.cfg.Dir, err)
	}
	if err := s.adoptBackup(); err != nil { // This must precede identify, which may refuse the options.
		return errs.FromOpen(s.cfg.Dir, err)
	}
	knowsEpoch := s.Keys.Get(epochKey(1)) != nil || s.Keys.Get(keyNewest) != nil
	s.Self.Newcomer = !knowsEpoch && !s.Damage.KeysLost()
	s.loadFormerIdentity()
	if err := s.loadOrCreateIdentity(); err != nil {
		return err
	}
	if err := s.openClock(); err != nil {
		return errs.FromOpen(s.cfg.Dir, err)
	}
	if err := s.Ballots.load(); err != nil {
		return errs.FromOpen(s.cfg.Dir, err)
	}
	s.Self.formerActorsUpTo.Store(s.Clock.OldCeiling())
	// The first record, or the first damage that other owners can heal, shows that the node has data.
	for _, err := range s.tree.Scan(0, LastToken) {
		healable := s.Damage.replicated && errors.Is(err, lsm.ErrCorrupt)
		if err != nil && !healable {
			return errs.FromOpen(s.cfg.Dir, err)
		}
		s.JoinFence.HasData()
		break
	}
	return nil
}

func (s *Store) openClock() error {
	stamp, err := s.Keys.Number(keyCeiling)
	if err != nil {
		return err
	}
	slowLead, err := s.Keys.Number(keySlowLead)
	if err != nil {
		return err
	}
	s.Clock.Open(s.life, clock.Ceiling{Stamp: stamp, SlowLead: time.Duration(slowLead)}, &s.Keys.SyncTime, s.saveCeiling)
	return nil
}

func (s *Store) saveCeiling(c clock.Ceiling) error {
	settings := []Setting{Number(keyCeiling, c.Stamp)}
	if c.SlowLead > 0 || s.Keys.Get(keySlowLead) != nil {
		settings = append(settings, Number(keySlowLead, uint64(c.SlowLead)))
	}
	return s.Keys.Set(settings...)
}

// Start begins the store's background work, once the node is open.
func (s *Store) Start() {
	if !s.Place().Alone() { // A lone node was the only proposer, so none of an earlier start is left.
		s.Ballots.resume()
	}
	if s.Place().Alone() {
		s.Horizons.alone.stamp = s.Clock.OldCeiling() // No earlier start has stamped above the ceiling.
		s.Horizons.AdvanceAlone()
	}
	s.life.Go(func() {
		for s.Keys.deferred.Load() != nil && s.life.Pause(time.Second) {
			_ = s.Keys.Set() // The deferred keys are tried until the volume has space for them.
		}
	})
}

// Dir is the node's directory.
func (s *Store) Dir() string { return s.cfg.Dir }

// Close records a clean end and closes the engine. Nobody may use the store any more.
func (s *Store) Close() error {
	s.readers.Wait()
	s.peerReaders.Wait()
	s.noOpChecks.Wait()
	var failed []error
	if s.Clock.Opened() {
		for _, err := range []error{s.Ballots.close(), s.Clock.Close(), s.Damage.close()} {
			if !errors.Is(err, errs.NoSpace) { // After a full volume the next start acts as after a crash.
				failed = append(failed, err)
			}
		}
	}
	return errors.Join(append(failed, s.tree.Close())...)
}
