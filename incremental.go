package kvstore

import (
	"context"
	"fmt"

	"example.com/kvstore/internal/errs"
	"example.com/kvstore/internal/store"
)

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
// kept as well. To keep one for good, rename it.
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
	if keep < 1 {
		return BackupInfo{}, errs.Invalidf("{keep|--keep} is %d; keep at least the 1 backup that is made", keep)
	}
	var done store.Increment
	err := db.copyTo(ctx, dir, func(ctx context.Context, note store.Note) (err error) {
		if db.cluster.View() == nil { // its empty backups would push others out
			return db.cluster.NotReady()
		}
		done, err = db.store.BackupIncremental(ctx, dir, keep, note)
		for _, warning := range done.Warnings {
			db.life.Logger.Warn("kvstore: " + warning)
		}
		return err
	})
	return BackupInfo(done), err
}
