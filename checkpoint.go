package kvstore

import (
	"context"
	"fmt"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/store"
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

func (db *DB) checkpoint(ctx context.Context, dir string, link bool) error {
	dir = vfs.Abs(db.opts.FS, dir)
	return db.copyTo(ctx, dir, func(ctx context.Context, note store.Note) error { return db.store.Checkpoint(ctx, dir, link, note) })
}

// copyTo does what all kinds of copies have in common, around write.
func (db *DB) copyTo(ctx context.Context, dir string, write func(context.Context, store.Note) error) error {
	if dir == "" {
		return errs.Invalidf("the directory of a checkpoint has no name")
	}
	return db.background(ctx, func(ctx context.Context) error {
		if _, ok := db.opts.FS.(ownMemory); ok {
			return errs.Invalidf("this node keeps all in memory, and so would its copy; {give Open a directory, or Options.FS|start it with --dir}")
		}
		note := db.checkpointNote(ctx)
		if err := write(ctx, note); err != nil {
			return err
		}
		if !note.Ready || note.Lacking > 0 {
			db.life.Logger.Warn("kvstore: this copy may lack data, as the node does; make another when it has caught up", "directory", dir, "ready", note.Ready, "lacking", note.Lacking)
		}
		return nil
	})
}

// checkpointNote has what this node is known to lack, also by the hints that others keep for it.
func (db *DB) checkpointNote(ctx context.Context) store.Note {
	s, _ := db.Status(ctx) // what makes it fail ends the checkpoint too
	note := store.Note{Ready: s.Ready}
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
	if err := checkKeep(keep); err != nil {
		return BackupInfo{}, err
	}
	dir = vfs.Abs(db.opts.FS, dir)
	var done store.Increment
	err := db.copyTo(ctx, dir, func(ctx context.Context, note store.Note) (err error) {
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
	if err := checkKeep(keep); err != nil {
		return BackupInfo{}, err
	}
	backup = vfs.Abs(db.opts.FS, backup)
	var done store.Increment
	err := db.background(ctx, func(ctx context.Context) (err error) {
		done, err = db.store.PruneBackups(ctx, backup, keep)
		return err
	})
	return db.reportBackup(done), err
}

func checkKeep(keep int) error {
	if keep < 1 {
		return errs.Invalidf("{keep|--keep} is %d; keep at least the 1 backup that is made", keep)
	}
	return nil
}

// reportBackup logs the warnings, and gives the result in its public form.
func (db *DB) reportBackup(done store.Increment) BackupInfo {
	for _, warning := range done.Warnings {
		db.life.Logger.Warn("kvstore: " + warning)
	}
	return BackupInfo(done)
}
