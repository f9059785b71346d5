package store

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"slices"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/store/series"
	"example.com/kvstore/lsm"
	"example.com/kvstore/lsm/vfs"
)

// An IncrementalBackupResult describes a new incremental backup and lists the old backups that were removed. The
// fields are documented in kvstore.BackupInfo.
type IncrementalBackupResult struct {
	Dir                      string
	CopiedBytes, SharedBytes int64
	Removed, Warnings        []string
}

func (inc *IncrementalBackupResult) warnf(format string, a ...any) {
	inc.Warnings = append(inc.Warnings, fmt.Sprintf(format, a...))
}

// BackupIncremental adds a backup to the series in dir and removes the oldest backups. keep is the number of
// backups to retain. The node must be a cluster member, and metadata is used as in Checkpoint.
func (s *Store) BackupIncremental(ctx context.Context, dir string, keep int, metadata BackupMetadata) (inc IncrementalBackupResult, err error) {
	fsys := s.cfg.FS
	work := path.Join(dir, series.UnfinishedName)
	if err := checkBackupSeriesDir(fsys, dir); err != nil {
		return inc, err
	}
	if err := vfs.MakeDir(fsys, dir); err != nil {
		return inc, toPublicBackupError(ctx, err)
	}
	lock, err := lockBackupSeries(ctx, fsys, dir)
	if err != nil {
		return inc, err
	}
	defer lock.Close()

	metadata = s.fillBackupMetadata(metadata)
	earlier, next, err := listOwnBackups(ctx, fsys, dir, metadata, &inc)
	if err != nil {
		return inc, err
	}
	metadata.Numbering = path.Base(next)
	if earlier != nil {
		metadata.Numbering = cmp.Or(earlier[0].Numbering, metadata.Numbering)
	}
	if err := renameForDeletion(fsys, work); err != nil {
		return inc, fmt.Errorf("kvstore: %s is left over from an earlier backup and cannot be renamed; delete it: %w", work, errs.FromEngine(err))
	}
	// Free space for the new backup. Ignore failures here, because pruneBackupSeries tries again and reports them.
	deleteDiscardedBackups(fsys, dir)
	err = s.writeNextBackup(ctx, work, earlier, metadata, &inc)
	if err == nil {
		err = renameDurably(fsys, work, next)
	}
	if err != nil {
		_ = RemoveAll(fsys, work) // If this fails, the next backup removes the directory.
		return IncrementalBackupResult{}, toPublicBackupError(ctx, err)
	}
	inc.Dir = next

	made := series.Backup{Dir: next, Metadata: series.Metadata{Ready: metadata.Ready, Lacking: metadata.Lacking}}
	pruneBackupSeries(fsys, slices.Insert(earlier, 0, made), keep, &inc)
	return inc, nil
}

// PruneBackups removes old incremental backups. keep is the number to retain, counting back from the given backup.
// Newer backups are neither removed nor counted. They may be part of a cluster-wide backup that is still running
// and could fail on another member.
func (s *Store) PruneBackups(ctx context.Context, backup string, keep int) (inc IncrementalBackupResult, err error) {
	backup = path.Clean(backup)
	fsys := s.cfg.FS
	dir := path.Dir(backup)
	unknown := errs.Invalidf("%s is not an incremental backup of this node; "+
		"name the directory that {BackupIncremental|'kvctl backup --keep'} has added", backup)
	if !series.IsIncrementalBackupDir(fsys, dir) {
		return inc, unknown
	}
	lock, err := lockBackupSeries(ctx, fsys, dir)
	if err != nil {
		return inc, err
	}
	defer lock.Close()
	metadata := s.fillBackupMetadata(BackupMetadata{})
	// Discard the warnings about unreadable backups, which BackupIncremental has already returned.
	own, _, err := listOwnBackups(ctx, fsys, dir, metadata, &IncrementalBackupResult{})
	if err != nil {
		return inc, err
	}
	i := slices.IndexFunc(own, func(b series.Backup) bool { return b.Dir == backup })
	if i < 0 {
		return inc, unknown
	}
	inc.Dir = backup
	pruneBackupSeries(fsys, own[i:], keep, &inc)
	return inc, nil
}

func lockBackupSeries(ctx context.Context, fsys vfs.FS, dir string) (io.Closer, error) {
	lock, err := fsys.Lock(path.Join(dir, series.LockName))
	if errors.Is(err, vfs.ErrLocked) {
		return nil, fmt.Errorf("%w: another backup is being written to %s; wait for it to finish", errs.Locked, dir)
	}
	return lock, toPublicBackupError(ctx, err)
}

// pruneBackupSeries removes old backups from a list sorted newest first. keep is the number to retain. The newest
// complete backup is never removed.
func pruneBackupSeries(fsys vfs.FS, all []series.Backup, keep int, inc *IncrementalBackupResult) {
	best := slices.IndexFunc(all, series.Backup.IsComplete)
	if best >= keep {
		inc.warnf("%s is kept as well, since all later backups may lack data", all[best].Dir)
	}
	for i := len(all) - 1; i >= keep; i-- {
		if i == best || !series.BackupExistsAndIsUnused(fsys, all[i].Dir) {
			// Keep the newest complete backup. Also skip a directory that is no longer a backup. The list may be
			// hours old, and an operator may since have renamed the directory or started a node in it.
			continue
		}
		if err := renameForDeletion(fsys, all[i].Dir); err != nil {
			inc.warnf("the old backup %s could not be removed; delete it, or let the node's user do so: %v", all[i].Dir, err)
			continue
		}
		inc.Removed = append(inc.Removed, all[i].Dir)
	}
	inc.Warnings = append(inc.Warnings, deleteDiscardedBackups(fsys, path.Dir(all[0].Dir))...)
}

// checkBackupSeriesDir checks that dir can hold a series of incremental backups. A series needs a directory of its
// own, apart from a node's data and from other backups.
func checkBackupSeriesDir(fsys vfs.FS, dir string) error {
	if err := checkOutsideEngineDir(fsys, dir); err != nil {
		return err
	}
	if series.IsIncrementalBackupDir(fsys, dir) {
		return nil
	}
	if parent := path.Dir(path.Clean(dir)); series.IsIncrementalBackupDir(fsys, parent) {
		return errs.Invalidf("%s lies among the incremental backups of one node; name a directory outside of %s", dir, parent)
	}
	names, _ := fsys.List(dir) // a listing error surfaces when the directory is used
	if hasEngineSubdir(fsys, dir) || slices.Contains(names, metadataFileName) {
		return errs.Invalidf("%s holds a node or a plain backup; incremental backups need a directory of their own", dir)
	}
	if inside := findBackupSubdir(fsys, dir); inside != "" {
		return errs.Invalidf("%s holds other backups, such as %s; "+
			"the incremental ones of each node need a directory of their own{|, which --all gives them}", dir, inside)
	}
	return nil
}

// listOwnBackups is like series.List, but returns only the backups whose metadata names this node and cluster. It skips
// backups with unreadable metadata, and adds a warning to inc for each. A backup of another node is an error, because
// pruning a shared directory would delete that node's backups.
func listOwnBackups(
	ctx context.Context, fsys vfs.FS, dir string, own BackupMetadata, inc *IncrementalBackupResult,
) (earlier []series.Backup, next string, err error) {
	found, next, err := series.List(fsys, dir, own.Taken)
	if err != nil {
		return nil, "", toPublicBackupError(ctx, err)
	}
	for _, b := range found {
		n, err := loadMetadata(fsys, b.Dir)
		switch {
		case errors.Is(err, vfs.ErrExhausted):
			return nil, "", fmt.Errorf("kvstore: reading the %s of %s: %w", metadataFileName, b.Dir, errs.FromEngine(err))
		case err != nil:
			inc.warnf("%s is neither used nor removed, since its %s cannot be read: %v", b.Dir, metadataFileName, err)
		case n.Node != own.Node || n.ClusterID != own.ClusterID:
			return nil, "", errs.Invalidf("%s belongs to node %s in cluster %s (%.8s), and this is %s in %s (%.8s); "+
				"each needs a directory of its own, so name another",
				b.Dir, n.Node, n.Cluster, n.ClusterID, own.Node, own.Cluster, own.ClusterID)
		default:
			// series.List leaves Ready and Lacking zero if it fails to read the backup's metadata. Set them from
			// the metadata that was just read.
			b.Ready = n.Ready
			b.Lacking = n.Lacking
			earlier = append(earlier, b)
		}
	}
	return earlier, next, nil
}

// writeNextBackup writes a backup to workDir, sharing unchanged files with the previous backup, earlier[0].
func (s *Store) writeNextBackup(ctx context.Context, workDir string, earlier []series.Backup, metadata BackupMetadata, inc *IncrementalBackupResult) error {
	fsys := s.cfg.FS
	base := ""
	if earlier != nil {
		base = DataDir(earlier[0].Dir)
	}
	err := vfs.MakeDir(fsys, workDir)
	if err == nil {
		err = writeMetadata(fsys, workDir, metadata)
	}
	var sharing lsm.Sharing
	if err == nil {
		sharing, err = s.tree.BackupBeside(ctx, DataDir(workDir), base)
	}
	inc.CopiedBytes = sharing.Copied
	inc.SharedBytes = sharing.Shared
	if sharing.Damage != nil {
		inc.warnf("%s is damaged, and so may be those before it, but not the new one; check the volume: %v", earlier[0].Dir, sharing.Damage)
	}
	if sharing.Unlinked {
		inc.warnf("the volume of %s makes no hard links, so every backup is a full copy; use one that does", path.Dir(workDir))
	}
	return err
}

// renameForDeletion gives dir, if it exists, a hidden name. deleteDiscardedBackups removes it later. Even if that
// removal fails, the renamed directory does not block later backups.
func renameForDeletion(fsys vfs.FS, dir string) error {
	if _, err := fsys.Stat(dir); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	_, next, err := series.ListDirsAwaitingDeletion(fsys, path.Dir(dir))
	if err != nil {
		return err
	}
	return fsys.Rename(dir, next)
}

// deleteDiscardedBackups deletes the discarded backups in dir, and returns a warning for each one that it cannot delete.
func deleteDiscardedBackups(fsys vfs.FS, dir string) (warnings []string) {
	discarded, _, err := series.ListDirsAwaitingDeletion(fsys, dir)
	if err == nil && discarded != nil {
		// Sync the renames first. Otherwise a crash could restore the original name of a half-deleted backup.
		err = fsys.SyncDir(dir)
	}
	if err != nil {
		return []string{fmt.Sprintf("old backups in %s still take space; check the volume: %v", dir, err)}
	}
	for _, old := range discarded {
		if err := RemoveAll(fsys, old); err != nil {
			warnings = append(warnings, fmt.Sprintf("%s is left over from an old backup and uses disk space; "+
				"delete it, or let the node's user do so: %v", old, err))
		}
	}
	return warnings
}

// renameDurably renames a file within one directory and syncs the directory.
func renameDurably(fsys vfs.FS, from, to string) error {
	if err := fsys.Rename(from, to); err != nil {
		return err
	}
	return fsys.SyncDir(path.Dir(to))
}
