package kvstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/backup/archiver"
	"example.com/kvstore/internal/base/access"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/outlet"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/coord/owner"
	"example.com/kvstore/internal/inspect"
	"example.com/kvstore/internal/inspect/limits"
	"example.com/kvstore/internal/repair"
	"example.com/kvstore/internal/repair/hints"
	"example.com/kvstore/internal/repair/move"
	"example.com/kvstore/internal/serve"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/internal/watch"
	"example.com/kvstore/internal/wording"
	"example.com/kvstore/transport"
)

// A DB is an open node: storage, replica and coordinator. All methods may be
// called concurrently. A nil context is ErrInvalid.
type DB struct {
	opts    Options // with defaults filled in
	life    *run.Lifecycle
	store   *store.Store
	cluster *cluster.Cluster
	hints   *hints.Hints
	move    *move.Mover
	repair  *repair.Repair
	coord   *coord.Coordinator
	watches *watch.Hub
	inspect *inspect.Inspector
	clients *serve.Server
	access  *access.Judge
	limits  limits.Monitor
	closed  chan error // capacity 1; holds the result of Close from its end on
	// lastUploadErr is the error of the last upload. Whoever closes sets it before sending to closed.
	lastUploadErr error

	archiver *archiver.Archiver // nil without Options.Archive
	restorer *archiver.Restorer
	// archiveWarning is what Open has found amiss with the archive, or nil.
	archiveWarning error

	log, audit *outlet.Outlet // the same, unless Options.Audit is set
	journal    outlet.Journal
	events     outlet.Outlet

	probes     healthProbes
	wasHealthy atomic.Bool
	latencies  latencyRecorderPointer
}

// Open opens the node whose data is in dir, creating it if there is none; dir ""
// keeps everything in memory. It returns as soon as the node runs; Ready waits
// until it can serve. Relative directories, also in the options, are resolved once, as by
// vfs.Abs, so the process may change its working directory afterwards.
//
// Errors: ErrInvalid for options that cannot work, or a directory that only has backups
// in it or is one level off a node's, ErrLocked for one in use, ErrIncompatible for one of
// a newer format or of another cluster or node, ErrCorrupt for a damaged file, ErrListen
// for an address that cannot be used.
func Open(dir string, o *Options) (*DB, error) {
	full, o := withAbsolutePaths(dir, o)
	db, err := openAbsolute(full, o)
	if err != nil && full != dir {
		return nil, &relativePathError{err, full, filepath.Clean(dir)}
	}
	return db, err
}

// openAbsolute is Open for full names.
func openAbsolute(dir string, o *Options) (*DB, error) {
	db, err := startNode(dir, o)
	if err != nil {
		return nil, err
	}
	reopen := db.cluster.AwaitBootstrap()
	if reopen == nil {
		return db, nil
	}
	if err := db.Close(); err != nil {
		return nil, err
	}
	again := *o
	again.abandoned = errors.Is(reopen, cluster.ErrAbandoned)
	return startNode(dir, &again) // as an empty node
}

// startNode opens a node and has it run.
func startNode(dir string, o *Options) (*DB, error) {
	given := *o
	db := &DB{opts: given.withDefaults(dir), closed: make(chan error, 1)}
	advertise, err := cluster.AdvertisedAddr(given.Advertise, given.Listen)
	if err != nil {
		return nil, err
	}
	db.opts.Advertise = advertise
	if err := db.opts.validate(); err != nil {
		return nil, err
	}
	db.opts.Logger, db.log = outlet.Logger(db.opts.Logger)
	if err := db.initAccessControl(db.opts.Logger); err != nil {
		return nil, err
	}
	db.opts.Logger = db.journal.Tap(db.opts.Logger)
	for _, variable := range given.ignoredVariables() {
		db.opts.Logger.Warn("kvstore: " + variable)
	}
	db.opts.Events = db.opts.Events.withAsyncDelivery(&db.events, db.opts.Logger)
	db.life = run.NewLifecycle(run.Settings{Clock: db.opts.Clock, SystemClock: given.Clock == nil, Logger: db.opts.Logger,
		MaxRequest: db.opts.MaxRequest, MaxClockOffset: db.opts.MaxClockOffset})
	if err := db.openComponents(cmp.Or(dir, "/kvstore"), &given); err != nil {
		return nil, errors.Join(errs.ToPublic(err), db.closeComponents(func() {}))
	}
	db.store.Start()
	db.clients.Start()
	db.cluster.Start() // before anything dials: only now does the node tell who it is
	db.coord.Owner().Start()
	db.coord.Start()
	db.hints.Start()
	db.repair.Start()
	db.move.Start()
	db.watches.Start()
	db.startLimitMonitor()
	db.restorer.Start()
	if db.archiver != nil {
		db.archiver.Start()
	}
	if given.Owners > 0 && !given.Persistent && given.Listen != "" && given.Archive == nil {
		db.opts.Logger.Warn(wording.Of("kvstore: without {Options.Persistent|--persistent} the data lasts only while instances run; make backups, best with {Options.Archive|--archive}"))
	}
	return db, nil
}

// openComponents builds the node from the bottom up.
func (db *DB) openComponents(dir string, given *Options) (err error) {
	o := &db.opts
	life := db.life
	replies := new(transport.Flusher)
	if db.store, err = store.Open(life, o.storeConfig(dir, replies.Flush)); err != nil {
		return err
	}
	db.restorer = archiver.NewRestorer(life, db.store, db.opts.MemoryBytes)
	config := o.clusterConfig(func(v *cluster.View) error { return db.checkOptionsMatchCluster(v, given) })
	config.Origin = db.restorer
	config.Archives = o.Archive != nil
	db.cluster = cluster.New(life, db.store, config)
	db.openArchive()
	ow := owner.New(life, db.store, db.cluster, replies)
	if db.hints, err = hints.Open(life, db.store, db.cluster, o.HintBytes); err != nil {
		return errs.FromOpen(dir, err)
	}
	db.move = move.New(life, db.store, db.cluster, db.hints, o.moveConfig(db.store.Dir(), given))
	db.repair = repair.New(life, db.store, db.cluster, db.hints, db.move, o.repairEvents())
	db.coord = coord.New(life, db.store, db.cluster, ow, db.hints, o.coordConfig())
	db.watches = watch.New(life, db.store, db.cluster, ow, db.coord, o.WatchBytes)
	if db.cluster.ReadsFormat(3) {
		db.watches.Serve()
	}
	db.inspect = inspect.New(life, db.store, db.cluster, db.hints, db.repair, db.loadGauges(), db.access.Sum)
	db.inspect.AnnounceSettings(o.sharedSettings())
	db.clients = serve.New(life, db.cluster, clientHandler{db}, db.access)
	return db.cluster.Listen()
}

// Ready waits until the node is a member of its cluster and able to serve. It does not
// wait for nodes that have yet to join: the first node is ready alone, unless
// Options.Expect is set. A member that restarts waits for a majority, so open all nodes
// before you wait for the first.
//
// It fails with ErrJoinRefused if the cluster will not take the node. If ctx ends first
// it fails with ErrNotReady and says what it was waiting for. Problems that may be
// temporary, such as a seed with another key or a NodeID that is in use, end that way.
//
// A node that joins a cluster with data serves from the start, through the others. Ready gives
// its share 5 s to arrive; Status, or the empty Change, tells when a larger one has.
//
// A node that lost its data is ready before it has everything back. Until then reads
// that need its copy fail, and Status shows what it lacks.
//
// Other nodes may notice that this one is up only some heartbeats later. Until then their
// calls that need its answer get ErrUnavailable, which is Retryable.
func (db *DB) Ready(ctx context.Context) error {
	if ctx == nil {
		return errNoContext
	}
	if err := db.cluster.AwaitReady(ctx); err != nil {
		return errs.ToPublic(err)
	}
	db.move.AwaitOptions(ctx)
	return nil
}

// Addr is the address at which nodes and clients reach this one, with the port that was picked.
// It is empty without Options.Listen.
func (db *DB) Addr() string { return db.cluster.Addr() }

// Close stops the node, which keeps its place in the cluster and is expected back. It finishes
// its clients' calls and sends them to other nodes. Shutdown first waits until that is safe.
//
// It then gives connected members a second to collect their answers, waits for running calls
// (each at most MaxRequest), syncs, and leaves no goroutine, lock or open file behind. If
// that takes long the log says why. Calling it again returns the same error. A log handler or an
// EventListener that hangs gets two seconds, and keeps its goroutine until it returns.
//
// The function of an Update and the body of a loop over Scan may call Close, which does
// not wait for them. A merge function and an EventListener must not.
//
// With Options.Archive it gives the last upload 5 s. If that fails it warns, and the next start makes up for it.
func (db *DB) Close() error {
	if db.archiver != nil {
		db.archiver.StopRetrying() // a Shutdown may be at its last upload
	}
	return db.drainAndClose(0, func() { db.lastUploadErr = db.closeArchive(context.Background(), lastUploadTimeout) })
}

// drainAndClose first gives running calls so long to end. After its goodbye the node learns no epoch that they may need.
func (db *DB) drainAndClose(drainTimeout time.Duration, lastUpload func()) error {
	db.waitAndLogIfSlow("calls of clients", db.clients.Drain)
	if db.life.Calls.Shut() {
		if drainTimeout > 0 {
			_, _ = run.Wait(db.life.Context(), run.Now().Add(drainTimeout), db.life.Calls.Drained)
		}
		db.cluster.AnnounceClose()
		db.life.Closing.Store(true)
		db.waitAndLogIfSlow("calls that are running", func() { <-db.life.Calls.Drained })
		db.closed <- db.closeComponents(lastUpload)
	}
	err := <-db.closed
	db.closed <- err
	return err
}

// closeComponents ends those parts of the node that were opened, from the top down. It calls lastUpload when nothing
// writes any more.
func (db *DB) closeComponents(lastUpload func()) error {
	defer db.log.Flush()
	if db.audit != db.log {
		defer db.audit.Flush()
	}
	defer db.events.Flush()
	if db.store == nil {
		return nil
	}
	db.waitAndLogIfSlow(wording.Of("{a Checkpoint, a Backup|a checkpoint, a backup} or other background work"), db.life.Stop)
	err := db.cluster.Close()
	if db.coord != nil {
		db.clients.Close()
		db.coord.Close()
		defer db.repair.Close()
	}
	db.life.Workers.Wait()
	lastUpload()
	return errors.Join(errs.ToPublic(err), errs.ToPublic(db.store.Close()))
}

// waitAndLogIfSlow calls wait, and logs what it waits for if that takes long.
func (db *DB) waitAndLogIfSlow(what string, wait func()) {
	run.WaitWithReports(wait, func() {
		db.opts.Logger.Warn(wording.Of("kvstore: {Close|stopping} waits"), "directory", db.store.Dir(), "for", what)
	})
}

// beginCall begins a caller's call. db.life.Calls.Leave must follow, unless it fails.
func (db *DB) beginCall(ctx context.Context) error {
	if ctx == nil {
		return errNoContext
	}
	if !db.life.Calls.Enter() {
		return ErrClosed
	}
	return nil
}

// Shutdown closes the node once the cluster can do without it. It is right for every stop, be it a restart,
// a deploy or scaling down. Call it when your own requests have ended. Health fails from then on, and calls
// go on until the node closes.
//
//   - A standby closes within moments.
//   - With Options.Owners, an owner hands its data over at full speed: to a standby, or else to the
//     other owners if N of them stay. Otherwise it waits for a standby.
//   - With Options.Persistent, or without Owners, it keeps its data and waits for its turn: one owner
//     at a time closes, when the others lack nothing. If all are stopping, or most are down, it closes at
//     once. Before format 4 there is no turn, and it waits as AwaitSafeToStop does.
//
// With Options.Archive it reserves 5 s, or half of its time, for the last upload, and fails if that does. If all
// owners are stopping, the upload takes the place of the handover.
//
// It always closes. If ctx ends first, the error is ErrNotReady and says what remained unsafe. A ctx
// without a deadline ends after nine tenths of Options.StopWithin.
func (db *DB) Shutdown(ctx context.Context) error {
	if ctx == nil {
		return errors.Join(errNoContext, db.Close())
	}
	if db.store.Loading.Pending() != nil { // it has taken no write
		return db.Close()
	}
	if _, bounded := ctx.Deadline(); !bounded {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, db.opts.StopWithin/10*9)
		defer cancel()
	}
	grace := ctx
	if db.archiver != nil {
		deadline, _ := grace.Deadline()
		db.opts.Logger.Info("kvstore: waiting until the cluster can do without this node; the last upload follows in any case", "deadline", deadline.Round(time.Second))
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, deadline.Add(-min(lastUploadTimeout, deadline.Sub(run.Now())/2)))
		defer cancel()
	}
	var unsafe error
	fullStop := false
	_ = db.life.Background(ctx, func(ctx context.Context) error { // it fails only if the node is closed already
		var v *cluster.View
		v, unsafe = db.move.PrepareStop(ctx, db.checkSafeToStop)
		if unsafe == nil && db.holdsEphemeralData(v) {
			unsafe = wording.Errorf("it has not handed its data over, which needs other members, all with the same {Options.Owners and Persistent|--owners and --persistent}")
		}
		fullStop = db.holdsEphemeralData(v) && allOwnersAreStopping(v)
		return nil
	})
	closed := db.drainAndClose(time.Second, func() { db.lastUploadErr = db.closeArchive(grace, lastUploadTimeout/10) })
	switch {
	case db.lastUploadErr != nil:
		unsafe = errors.Join(unsafe, fmt.Errorf("its last writes may not be in the archive: %v", db.lastUploadErr))
	case fullStop && db.archiver != nil && db.archiver.IsCaughtUp():
		unsafe = nil
	}
	if unsafe != nil {
		unsafe = notReadyf("the node has closed before that was safe: %w", unsafe)
	}
	return errors.Join(unsafe, closed)
}

// allOwnersAreStopping reports whether all other owners have said that they stop.
func allOwnersAreStopping(v *cluster.View) bool {
	for i := range v.Nodes {
		if !v.Nodes[i].Local() && v.Standing(i).Stop == 0 && v.HoldsData(i) {
			return false
		}
	}
	return true
}

// holdsEphemeralData reports whether this node holds data of a cluster on a disk that goes with its instance.
func (db *DB) holdsEphemeralData(v *cluster.View) bool {
	return db.opts.Owners > 0 && !db.opts.Persistent && len(db.opts.Seeds) > 0 && v != nil && v.Self >= 0 && v.HoldsData(int(v.Self))
}

func (db *DB) checkSafeToStop(ctx context.Context) error {
	s, err := db.Status(ctx)
	if err != nil {
		return err
	}
	return s.CheckSafeToStop(s.NodeID)
}

// handoverRate is the bytes a second that a handover is expected to reach.
const handoverRate = 64 << 20

// maxHandoverBytes is the most that an owner can hand over within the grace period, or 0 if it need not. A third
// of the period is left for draining, agreeing and closing. The time that Shutdown reserves for an archive comes on top.
func (o *Options) maxHandoverBytes() int64 {
	if o.Owners == 0 || o.Persistent {
		return 0
	}
	rate := int64(handoverRate)
	if o.MoveBytesPerSecond > 0 {
		rate = min(rate, o.MoveBytesPerSecond)
	}
	within := o.StopWithin * 2 / 3
	if o.Archive != nil {
		within -= min(lastUploadTimeout, within/2)
	}
	return max(int64(float64(rate)*within.Seconds()), 1)
}
