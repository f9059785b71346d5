package kvstore

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"time"

	"example.com/kvstore/internal/backup/archive"
	"example.com/kvstore/internal/backup/archiver"
	"example.com/kvstore/internal/backup/restore"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/filename"
	"example.com/kvstore/internal/base/outlet"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/inspect/limits"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/internal/wording"
	"example.com/kvstore/lsm/vfs"
)

// Checkpoint makes a copy of this node's data in another directory, which must be empty
// or not there: all that this node held before the call, of other writes some. It is
// durable on return; after an error there is none. Tables are hard links where the
// volume allows it, so that it takes little time and space: such a table is one file under
// two names, and what damages it, truncates it or changes its owner there does so
// here. Backup makes a copy that shares nothing.
//
// The file backup.json in it says of which node, cluster and moment it is, and how many
// partitions the node was Lacking. Package backup judges whether some copies are a whole cluster.
//
// Open of that directory, or of a copy of it, restores the node, after it has read and
// verified everything: a copy from which something is missing, or in which a bit is
// wrong, is refused with ErrCorrupt. The copy is of one node, under its name: it must
// not be opened while the node itself runs. What the copy is too old to have comes from
// the other owners; if they have none of it either it is gone. Opened so, a copy finds its
// cluster again whatever its Seeds are. Restore makes a cluster of its own out of copies.
//
// It ends with ctx, or with ErrClosed when the node is closed, which does not wait for
// it.
func (db *DB) Checkpoint(ctx context.Context, dir string) error {
	return db.checkpoint(ctx, dir, true)
}

// Backup is a Checkpoint that shares no file with the node, also on the same volume: it
// copies and verifies all tables, which takes the time and the space that they take.
// BackupIncremental copies only what has changed.
func (db *DB) Backup(ctx context.Context, dir string) error {
	return db.checkpoint(ctx, dir, false)
}

func (db *DB) checkpoint(ctx context.Context, dir string, hardLink bool) error {
	dir = vfs.Abs(db.opts.FS, dir)
	return db.runBackup(ctx, dir, func(ctx context.Context, note store.BackupMetadata) error {
		return db.store.Checkpoint(ctx, dir, hardLink, note)
	})
}

// runBackup does what all kinds of copies have in common, around write.
func (db *DB) runBackup(ctx context.Context, dir string, write func(context.Context, store.BackupMetadata) error) error {
	if dir == "" {
		return errs.Invalidf("the directory of a checkpoint has no name")
	}
	return db.runUntilClose(ctx, func(ctx context.Context) error {
		if _, ok := db.opts.FS.(privateMemFS); ok {
			return errs.Invalidf("this node keeps all in memory, and so would its copy; {give Open a directory, or Options.FS|start it with --dir}")
		}
		note := db.backupMetadata(ctx)
		if err := write(ctx, note); err != nil {
			return err
		}
		if !note.Ready || note.Lacking > 0 {
			db.life.Logger.Warn("kvstore: this copy may lack data, as the node does; make another when it has caught up", "directory", dir, "ready", note.Ready, "lacking", note.Lacking)
		}
		return nil
	})
}

// backupMetadata has what this node is known to lack, also by the hints that others keep for it.
func (db *DB) backupMetadata(ctx context.Context) store.BackupMetadata {
	s, _ := db.Status(ctx) // what makes it fail ends the checkpoint too
	note := store.BackupMetadata{Ready: s.Ready}
	for _, m := range s.Members {
		if m.Self && s.Ready {
			note.Lacking = m.Lacking
		}
	}
	return note
}

// A BackupInfo tells what BackupIncremental did.
type BackupInfo struct {
	// Dir is the new backup.
	Dir string
	// CopiedBytes of its tables were written. SharedBytes were in the backup before.
	CopiedBytes, SharedBytes int64
	// Removed are the directories of old backups.
	Removed []string
	// Warnings are for people, and logged too: an earlier backup is damaged, for instance.
	Warnings []string
}

// String is one line.
func (b BackupInfo) String() string {
	return fmt.Sprintf("%s: %.1f MB copied, %.1f MB shared, %d old removed", b.Dir, float64(b.CopiedBytes)/1e6, float64(b.SharedBytes)/1e6, len(b.Removed))
}

// BackupIncremental adds a Backup to dir, as a subdirectory that is named by a number and the time,
// and then removes all but the newest keep. If those may all lack data, the newest that does not is
// kept as well. To keep one for good, rename it. For a backup of several members, see PruneBackups.
//
// It writes only the tables that the backup before lacks. The others are verified there and shared
// by hard links, so each backup can be checked, restored, copied and deleted by itself. For Restore
// and backup.Check, dir stands for its newest backup.
//
// An error or a crash harms no earlier backup. An old one that cannot be deleted is only a warning.
//
// Errors: ErrInvalid for a dir that holds a node, a plain backup or the backups of another node or
// cluster, ErrLocked while another backup is written there, ErrNotReady before the node has joined.
func (db *DB) BackupIncremental(ctx context.Context, dir string, keep int) (BackupInfo, error) {
	if err := checkBackupsToKeep(keep); err != nil {
		return BackupInfo{}, err
	}
	dir = vfs.Abs(db.opts.FS, dir)
	var done store.IncrementalResult
	err := db.runBackup(ctx, dir, func(ctx context.Context, note store.BackupMetadata) (err error) {
		if db.cluster.View() == nil { // its empty backups would push others out
			return db.cluster.NotReady()
		}
		done, err = db.store.BackupIncremental(ctx, dir, keep, note)
		return err
	})
	return db.reportBackup(done), err
}

// PruneBackups removes the older backups that BackupIncremental would have removed with this keep,
// when it made the one whose BackupInfo.Dir is given. It is for a backup of all members: give each
// BackupIncremental a keep of math.MaxInt32, and call this only when all have succeeded. Otherwise
// runs that fail at one member push the last good run out at the others.
func (db *DB) PruneBackups(ctx context.Context, backup string, keep int) (BackupInfo, error) {
	if err := checkBackupsToKeep(keep); err != nil {
		return BackupInfo{}, err
	}
	backup = vfs.Abs(db.opts.FS, backup)
	var done store.IncrementalResult
	err := db.runUntilClose(ctx, func(ctx context.Context) (err error) {
		done, err = db.store.PruneBackups(ctx, backup, keep)
		return err
	})
	return db.reportBackup(done), err
}

func checkBackupsToKeep(keep int) error {
	if keep < 1 {
		return errs.Invalidf("{keep|--keep} is %d; keep at least the 1 backup that is made", keep)
	}
	return nil
}

// reportBackup logs the warnings, and gives the result in its public form.
func (db *DB) reportBackup(done store.IncrementalResult) BackupInfo {
	for _, warning := range done.Warnings {
		db.life.Logger.Warn("kvstore: " + warning)
	}
	return BackupInfo(done)
}

// RestoreOptions are the settings of Restore. The zero value of every field is its
// default, and Restore works with nil.
type RestoreOptions struct {
	// NodeID and Cluster name the new node and its cluster, with the defaults of Options.
	// They may be the old names: the identity is new all the same.
	NodeID, Cluster string
	// AllowPartial restores what there is although some partitions have no complete owner
	// among the sources. Logger is told how many.
	AllowPartial bool
	// Strict refuses sources that are not whole by the measure of backup.Check. Without it one owner of
	// each partition is enough, although it may have missed acknowledged writes.
	Strict bool
	// ColdDir is the Options.ColdDir of sources that are stopped nodes. If each had its own, put
	// their contents together. Backups and checkpoints need none.
	ColdDir string
	// Before chooses, in each directory of DB.BackupIncremental, the newest backup that began before
	// this second; default the newest. All sources must then be such directories.
	Before time.Time
	// Logger gets what was restored, and as warnings what may be missing; nil is silent.
	Logger *slog.Logger
	// FS holds the sources and the new directory; default the operating system's.
	FS vfs.FS
}

// Restore makes dir, which must be empty or not there, the directory of a new cluster of
// one node that holds the joined data of the sources. These are checkpoints, backups or
// directories of stopped nodes, all of one cluster, and are only read. A write or delete
// that none of them has seen is lost: backup.Check tells beforehand whether there can be any.
//
// The new cluster and the old one refuse each other. It keeps N, Partitions and
// SloppyQuorum; its node has the default Zone, DataCenter and Weight.
//
// The result is durable on return. After an error or a crash dir has all of the data or
// none; if none, call Restore again.
//
// Errors: ErrInvalid for a dir that is not empty or a source that is none, ErrLocked for
// the directory of a running node, ErrCorrupt for a damaged source, ErrIncompatible for
// sources of different clusters, ErrDataLoss for partitions that no source owns and,
// with Strict, for any gap.
func Restore(dir string, from []string, o *RestoreOptions) error {
	if dir == "" || len(from) == 0 {
		return errs.Invalidf("Restore needs a directory and at least one source")
	}
	o = cmp.Or(o, &RestoreOptions{})
	if o.Strict && o.AllowPartial {
		return errs.Invalidf("{RestoreOptions.Strict and AllowPartial|--strict and --allow-partial} exclude each other")
	}
	cold := o.ColdDir
	if o.FS == nil || o.FS == vfs.OS {
		dir = filename.Portable(dir)
		from = filename.AllPortable(from)
		cold = filename.Portable(cold)
	}
	opts := (&Options{NodeID: o.NodeID, Cluster: o.Cluster, Logger: o.Logger, FS: o.FS}).withDefaults(dir)
	if err := opts.validate(); err != nil {
		return err
	}
	opts.Logger = outlet.RecoverPanics(opts.Logger)
	life := run.NewLifecycle(run.Settings{Clock: opts.Clock, Logger: opts.Logger})
	defer life.Stop()
	err := restore.Run(life, opts.storeConfig(dir, nil), from, restore.Options{Strict: o.Strict, AllowPartial: o.AllowPartial, ColdDir: cold, Before: o.Before})
	return errs.ToPublic(err)
}

// A Bucket holds the objects of an archive. DirBucket gives one, and so does the module contrib/s3; kvtest.CheckBucket
// tests your own. Its methods are called concurrently. A call that outlasts its context is left behind.
type Bucket interface {
	// Put stores an object durably, whole or not at all. Once it has returned, Get and List find the object. It must not
	// keep data. Names have letters, digits, dashes and dots.
	Put(ctx context.Context, name string, data []byte) error
	// Get reads length bytes from an offset, or fewer if the object ends before. If there is no such object, the error
	// matches fs.ErrNotExist.
	Get(ctx context.Context, name string, offset int64, length int) ([]byte, error)
	// List gives the next names after the given one, in ascending order: any number, but none only at the end. A bucket
	// that cannot be read must fail, and not look empty.
	List(ctx context.Context, after string) ([]string, error)
	// Delete removes an object, and succeeds if there is none.
	Delete(ctx context.Context, name string) error
}

// DirBucket is a directory that all nodes share. It is created if the one above it exists, but not by a node that has
// archived there before. So put it two levels below a mount point: a volume that is not mounted is then an error for
// new nodes too, and does not look like an empty archive.
func DirBucket(dir string) Bucket { return &archive.Dir{FS: vfs.OS, Path: vfs.Abs(vfs.OS, dir)} }

// An Archive is a continuous backup, from which a cluster can be restored to any time: see docs/backup.md. All nodes
// need the same. Writes never wait for it.
type Archive struct {
	// Bucket is for this cluster alone, and those that are restored in its place.
	Bucket Bucket
	// Keys are random secrets of 32 bytes or more. The first one encrypts, and all decrypt. White space around one
	// does not count. Without the key nothing can be restored.
	Keys [][]byte
	// Unencrypted allows an archive without Keys.
	Unencrypted bool
	// Keep is how far back any time can be restored; default 7 days. The latest state stays for ever, and a deleted
	// value for about twice Keep. What was written with a longer Keep stays for that long.
	Keep time.Duration
	// Every is how often a node uploads its writes, and so about what is lost with all disks; default 1 s, at most
	// a minute. A longer time costs fewer requests.
	Every time.Duration
}

// RestoreFrom names the data that a new cluster begins with. Give the same to all nodes that form it. Each loads its
// own partitions, which Ready waits for, and goes on after a crash. Members and nodes that join ignore it.
//
// Ready, or Open without Seeds, fails with ErrIncompatible for a wrong key or cluster, ErrCorrupt for an object that is
// needed and missing or damaged, and ErrDataLoss for a time that is not covered. Errors name the nearest time that works.
type RestoreFrom struct {
	// Bucket and Keys are those of an Archive. If the new cluster has the same one it goes on writing there, and is
	// not formed while the old one still does.
	Bucket Bucket
	Keys   [][]byte
	// Backups are sources as for Restore, in the place of a Bucket. They must be a whole cluster.
	Backups []string
	// At is the time to go back to; default the latest. For Backups it is RestoreOptions.Before.
	At time.Time
	// IfArchived forms an empty cluster if the Bucket is empty, so that the options can be the same at every start.
	// With Options.Owners, a new node whose owners have all stopped then fails with ErrReopen, and restores at its next start.
	IfArchived bool
	// AllowPartial restores all that is left although writes are known to be missing, as when a data centre was away
	// or an object is damaged. If some are from before the time reached, each node names its partitions that may lack
	// them, in the log and in ArchiveStatus.Fault.
	AllowPartial bool
	// ClusterID chooses between two clusters that have written to the Bucket side by side. The error names them.
	ClusterID string
}

// An ArchiveStatus tells what could be restored if all disks were lost now.
type ArchiveStatus struct {
	// Enabled says that the node has Options.Archive.
	Enabled bool
	// ClusterID is what the names of this cluster's objects begin with.
	ClusterID string
	// RestorableFrom and RestorableUntil bound the times that can be restored, and are zero if there are
	// none yet. RestorableUntil follows the clock while nothing is written.
	RestorableFrom, RestorableUntil time.Time
	// Behind is the age of RestorableUntil or, while that is zero, of the node's start.
	Behind time.Duration
	// Gaps are the latest spans in between that cannot be restored. They are found within about a minute.
	Gaps []Gap
	// Fault says what is wrong with the archive at some member, and what to do. It is for people.
	Fault string
	// Restored is the time that the restore has reached with which this cluster began, or zero.
	Restored time.Time
}

// A Gap lies between two times that an archive covers.
type Gap struct{ After, Before time.Time }

// String has a line for each thing that there is to tell.
func (s ArchiveStatus) String() (lines string) {
	format := func(t time.Time) string { return archive.FormatTime(t.UnixMilli()) }
	if !s.Restored.IsZero() {
		lines += fmt.Sprintf("the cluster began with a restore that reached %s\n", format(s.Restored))
	}
	if !s.RestorableUntil.IsZero() {
		lines += fmt.Sprintf("the archive is restorable until %s (%v ago), from %s\n", format(s.RestorableUntil), s.Behind.Round(time.Second), format(s.RestorableFrom))
	} else if s.Enabled {
		lines += "the archive is not known to be restorable yet\n"
	}
	if n := len(s.Gaps); n > 0 {
		lines += fmt.Sprintf("gaps in the archive: %d, the last between %s and %s\n", n, format(s.Gaps[n-1].After), format(s.Gaps[n-1].Before))
	}
	if s.Fault != "" {
		lines += "warning: archive: " + s.Fault + "\n"
	}
	return lines
}

func (db *DB) archiveStatus(ctx context.Context, v *cluster.View) ArchiveStatus {
	origin, _ := archive.ParseOrigin(v.Origin) // one that does not decode tells no time
	s := ArchiveStatus{Enabled: db.archiver != nil, ClusterID: archive.ClusterOf(v.Epoch), Restored: archive.Time(origin.Reached)}
	if s.Enabled {
		found := db.archiver.Status(ctx, v)
		s.RestorableFrom, s.RestorableUntil, s.Behind, s.Fault = archive.Time(found.From), archive.Time(found.Until), found.Behind, found.Fault
		for _, g := range found.Gaps {
			s.Gaps = append(s.Gaps, Gap{archive.Time(g.From), archive.Time(g.Through)})
		}
	}
	s.Fault = cmp.Or(s.Fault, db.restorer.PartialRestoreWarning())
	return s
}

func (a *Archive) validate() error {
	switch {
	case a == nil:
		return nil
	case a.Bucket == nil:
		return errs.Invalidf("{Options.Archive needs a Bucket, such as a DirBucket|--archive needs a URL}")
	case a.Unencrypted == (len(a.Keys) > 0):
		return errs.Invalidf("an archive needs either {Archive.Keys|--archive-key-file}, a random secret of 32 bytes or more, or {Unencrypted|--archive-unencrypted}")
	case a.Keep != 0 && (a.Keep < time.Second || a.Keep > 50*365*24*time.Hour):
		return errs.Invalidf("{Archive.Keep|--archive-keep} is %v; use a duration from 1s to 50 years, such as 168h", a.Keep)
	case a.Every != 0 && (a.Every < 10*time.Millisecond || a.Every > time.Minute):
		return errs.Invalidf("{Archive.Every|--archive-every} is %v; use 10ms to 1m", a.Every)
	}
	_, err := archive.NewKeys(a.Keys)
	return err
}

func (r *RestoreFrom) validate() error {
	switch {
	case r == nil:
		return nil
	case (r.Bucket == nil) == (len(r.Backups) == 0):
		return errs.Invalidf("{Options.RestoreFrom needs either a Bucket or Backups|--restore-from needs a URL or a directory}")
	case r.Bucket == nil && (r.IfArchived || r.AllowPartial || r.ClusterID != ""):
		return errs.Invalidf("{RestoreFrom.IfArchived, AllowPartial and ClusterID|--if-archived, --allow-partial and --cluster-id} are for an archive, not for backups")
	case r.IfArchived && (!r.At.IsZero() || r.ClusterID != ""):
		return errs.Invalidf("{RestoreFrom.IfArchived excludes At and ClusterID|--if-archived excludes --at and --cluster-id}, since every full stop would go back there; restore once without it")
	}
	_, err := archive.NewKeys(r.Keys)
	return err
}

// restoresAutomatically reports whether these are the options of a service without volumes that restores its own archive.
func (o *Options) restoresAutomatically() bool {
	return o.Owners > 0 && !o.Persistent && o.Expect > 0 && o.Archive != nil && o.RestoreFrom != nil && o.RestoreFrom.IfArchived
}

// archiveMemoryBytes is the archive's part of MemoryBytes. The smallest budgets have nothing to spare.
func (o *Options) archiveMemoryBytes() int64 {
	if o.Archive == nil || o.MemoryBytes < 8<<20 {
		return 0
	}
	return min(o.MemoryBytes/4, 64<<20)
}

// openArchive hands the options, which are valid, to the archiver and the restorer.
func (db *DB) openArchive() {
	o := &db.opts
	remote := func(b Bucket, secrets [][]byte) *archive.Remote {
		keys, _ := archive.NewKeys(secrets)
		return archive.NewRemote(b, keys)
	}
	config := archiver.Config{LocalState: archiver.OpenLocalState(db.store), DiskIsShort: db.isLowOnDiskSpace, BufferBytes: int(max(o.archiveMemoryBytes()*3/16, 1<<20))}
	if r := o.RestoreFrom; r != nil {
		source := &archiver.Source{Backups: slices.Clone(r.Backups), FS: o.FS, At: archive.MillisOf(r.At), ClusterID: r.ClusterID, IfArchived: r.IfArchived, AllowPartial: r.AllowPartial}
		if r.Bucket != nil {
			source.Remote = remote(r.Bucket, r.Keys)
		}
		if r.IfArchived {
			config.AutoRestoreSource = source.Remote
		}
		db.restorer.Source = source
	}
	if a := o.Archive; a != nil {
		config.Remote, config.Keep, config.Every = remote(a.Bucket, a.Keys), cmp.Or(a.Keep, 7*24*time.Hour), cmp.Or(a.Every, time.Second)
		db.archiver = archiver.New(db.life, db.store, db.cluster, config)
	}
	db.restorer.Cluster = db.cluster
	db.restorer.Archiver = db.archiver
	db.archiveWarning = db.checkArchiveSetup(config.LocalState)
	if db.archiveWarning != nil {
		o.Logger.Warn("kvstore: " + db.archiveWarning.Error())
	}
}

// checkArchiveSetup tells, once in a start, why the node is less safe than its operator may think.
func (db *DB) checkArchiveSetup(local *archiver.LocalState) error {
	if db.archiver == nil {
		if local.NoteStartWithoutArchive() {
			return wording.Errorf("this node has kept an archive until this start, and now keeps none; set {Options.Archive|--archive} again, " +
				"or if that is meant, restart the node once more")
		}
		return nil
	}
	dir := db.archiver.Remote.Directory()
	below, err := filepath.Rel(db.store.Dir(), dir)
	if dir != "" && db.opts.FS == vfs.OS && err == nil && filepath.IsLocal(below) {
		return wording.Errorf("the archive %s is inside this node's directory, and would be lost or emptied with it; give {Options.Archive|--archive} a place outside", dir)
	}
	return nil
}

func (db *DB) isLowOnDiskSpace() bool {
	return db.store.Engine().Refuses() || slices.ContainsFunc(db.limits.Readings(), func(r limits.Reading) bool {
		return r.Near && (r.Resource == "disk" || r.Resource == "cold disk")
	})
}

// lastUploadTimeout is how long Close waits for the bucket, and the most that Shutdown reserves for it.
const lastUploadTimeout = 5 * time.Second

// closeArchive makes the last upload. It has the time atLeast, unless ctx has a later deadline.
func (db *DB) closeArchive(ctx context.Context, minTimeout time.Duration) error {
	if db.archiver == nil {
		return nil
	}
	if deadline, _ := ctx.Deadline(); ctx.Err() != nil || deadline.Before(run.Now().Add(minTimeout)) {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(context.Background(), minTimeout)
		defer cancel()
	}
	err := db.archiver.Close(ctx)
	if err != nil {
		db.opts.Logger.Warn("kvstore: the archive may lack the last writes of this node until it starts again", "err", err)
		return err
	}
	db.opts.Logger.Info("kvstore: the archive has the last writes of this node")
	return nil
}
