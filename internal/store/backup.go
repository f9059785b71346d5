package store

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"path/filepath"
	"slices"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/store/series"
	"example.com/kvstore/lsm"
	"example.com/kvstore/lsm/vfs"
)

// noteName is the file beside the engine's directory of a checkpoint.
const noteName = series.NoteName

// keyCopied is there while Self.FromCopy holds.
const keyCopied = "node/copied"

// A Note says what a checkpoint is. Most of it is for people, since the engine's files have that
// too. It is written before them, so a note without a finished engine shows that a backup, or the
// copying of one, was cut short.
type Note struct {
	Node      string    `json:"node"`
	UID       uint64    `json:"uid,string"`
	Cluster   string    `json:"cluster"`
	ClusterID string    `json:"cluster_id"`
	Epoch     uint64    `json:"epoch"`
	Members   []string  `json:"members"`
	Taken     time.Time `json:"taken"`
	// Starts is how often the node had started. The engine of the copy has that number until it starts.
	Starts uint64 `json:"starts"`
	// Ready says that a majority had told the node that its directory is no older copy.
	Ready      bool `json:"ready"`
	Partitions int  `json:"partitions"`
	Lacking    int  `json:"lacking"`
	// Numbering is that of series.Note, in an incremental backup.
	Numbering string `json:"numbering,omitempty"`
}

// Checkpoint copies the directory's data to dir, with hard links to tables if link is set. Of the
// note the caller fills in what only the running cluster knows: Ready and Lacking.
func (s *Store) Checkpoint(ctx context.Context, dir string, link bool, note Note) error {
	copyTo := s.tree.Backup
	if link {
		copyTo = s.tree.CheckpointContext
	}
	if err := checkOutside(s.cfg.FS, dir); err != nil {
		return err
	}
	if series.Holds(s.cfg.FS, dir) {
		return errs.Invalidf("%s holds incremental backups; {call BackupIncremental|run 'kvctl backup' with --keep} to add one, or name a new directory", dir)
	}
	err := vfs.MakeDir(s.cfg.FS, dir)
	if err == nil && !hasEngine(s.cfg.FS, dir) { // else the note stays, and the engine refuses
		err = writeNote(s.cfg.FS, dir, s.describe(note))
	}
	if err == nil {
		err = copyTo(ctx, DataDir(dir))
	}
	return copyError(ctx, err)
}

// checkOutside refuses a target among the files of a node or of a copy. It would be taken for those
// files, or be deleted with them. It goes by what the directories hold, so a link does not hide them.
func checkOutside(fsys vfs.FS, target string) error {
	target = path.Clean(filepath.ToSlash(target))
	for dir := target; dir != path.Dir(dir); dir = path.Dir(dir) {
		if (dir == target || dir == DataDir(path.Dir(dir))) && series.IsEngine(fsys, dir) {
			return errs.Invalidf("%s has the files of a node or of a backup; copies need a directory of their own, outside of it", dir)
		}
	}
	return nil
}

// copyError translates what making a copy ended with.
func copyError(ctx context.Context, err error) error {
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return run.Ended(ctx)
	case errors.Is(err, lsm.ErrInvalid):
		return errs.FromEngine(err)
	case errors.Is(err, lsm.ErrLocked):
		return fmt.Errorf("%w: %w", errs.Locked, err)
	default:
		return fmt.Errorf("kvstore: checkpoint: %w", errs.FromEngine(err))
	}
}

// hasEngine reports whether dir holds the data of a node, or a finished checkpoint.
func hasEngine(fsys vfs.FS, dir string) bool { return isEngine(fsys, DataDir(dir)) }

// isEngine reports whether dir itself has the files of an engine.
func isEngine(fsys vfs.FS, dir string) bool {
	names, _ := fsys.List(dir) // the engine tells why it cannot be listed
	return slices.Contains(names, "manifest") || slices.Contains(names, "checkpoint")
}

// isCheckpoint reports whether dir is a finished checkpoint that was not opened yet.
func isCheckpoint(fsys vfs.FS, dir string) bool {
	names, _ := fsys.List(DataDir(dir))
	return slices.Contains(names, "checkpoint") && !slices.Contains(names, "manifest")
}

// describe fills in what the store knows of a note.
func (s *Store) describe(n Note) Note {
	n.Node, n.UID, n.Cluster, n.Taken = s.Self.ID, s.Self.UID, s.cfg.Cluster, s.life.Clock().UTC()
	n.Starts, _ = s.Keys.Number(keyStarts) // Open has read it
	if place := s.Place(); place != nil {
		n.ClusterID, n.Epoch, n.Partitions = fmt.Sprintf("%x", place.Cluster), place.Number, place.Held.Len()
		for _, m := range place.Members {
			n.Members = append(n.Members, m.ID)
		}
	}
	return n
}

func writeNote(fsys vfs.FS, dir string, n Note) error {
	text, err := json.MarshalIndent(n, "", "  ")
	if err != nil {
		return err
	}
	f, err := fsys.Create(path.Join(dir, noteName))
	if err != nil {
		return err
	}
	if _, err = f.WriteAt(append(text, '\n'), 0); err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	return fsys.SyncDir(dir)
}

func loadNote(fsys vfs.FS, dir string) (n Note, err error) {
	text, err := readFile(fsys, path.Join(dir, noteName))
	if err == nil {
		err = json.Unmarshal(text, &n)
	}
	return n, err
}

// readNote gives the note of a checkpoint of the directory uid. It is empty for those of versions up to
// 0.2.0, which have none, and for one that was opened since. A note is synced before the engine's files
// are written, so one that cannot be read was damaged later.
func readNote(fsys vfs.FS, dir string, uid uint64) (Note, error) {
	text, err := readFile(fsys, path.Join(dir, noteName))
	switch {
	case errors.Is(err, fs.ErrNotExist) || !isCheckpoint(fsys, dir):
		return Note{}, nil
	case err != nil:
		return Note{}, err
	}
	var n Note
	if json.Unmarshal(text, &n) != nil || n.UID != uid {
		return Note{}, fmt.Errorf("%w: the %s of %s is cut off, damaged or of another node; copy it again, or delete that file to use the backup without knowing its moment",
			errs.Corrupt, noteName, dir)
	}
	return n, nil
}

// CheckFinished refuses a checkpoint that has its note and not its data. It would open as a new node.
func CheckFinished(fsys vfs.FS, dir string) error {
	if _, err := fsys.Stat(path.Join(dir, noteName)); err != nil || hasEngine(fsys, dir) {
		return nil
	}
	if _, err := fsys.List(DataDir(dir)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return errs.FromOpen(dir, err)
	}
	return fmt.Errorf("%w: %s is a backup that was cut short, or only partly copied; copy it again or use another one, or empty the directory to start without data", errs.Corrupt, dir)
}

// checkNoSet refuses a directory that has no node of its own, but backups in its subdirectories. It
// would open as a new node.
func (s *Store) checkNoSet() error {
	fsys, dir := s.cfg.FS, s.cfg.Dir
	if hasEngine(fsys, dir) {
		return nil
	}
	if _, err := s.readIdentity(); err == nil { // a node that has lost its data
		return nil
	}
	if series.Holds(fsys, dir) {
		return errs.Invalidf("%s holds no node, but incremental backups; to put the node back into its cluster, {open|give as --dir} a copy of the last subdirectory; "+
			"for a cluster of its own, {call Restore with |run 'kvctl restore --dir NEW }%s{|'}", dir, dir)
	}
	if inside := backupInside(fsys, dir); inside != "" {
		return errs.Invalidf("%s holds no node, but backups such as %s; to put a node back into its cluster, {open|give as --dir} a copy of its subdirectory; "+
			"for a cluster of its own, {call Restore with the subdirectories of |run 'kvctl restore --dir NEW }%s{|'}", dir, inside, dir)
	}
	return nil
}

// checkLevel refuses a directory that is one level off that of a node. It would open as a new node,
// and might take the place of the one that was meant.
func checkLevel(fsys vfs.FS, dir string) error {
	above, below := path.Join(filepath.ToSlash(dir), ".."), DataDir(dir)
	switch {
	case hasEngine(fsys, dir):
		return nil
	case isEngine(fsys, dir) && hasEngine(fsys, above):
		return errs.Invalidf("%s is only a part of the node in %s; {open|give as --dir} that directory", dir, above)
	case hasEngine(fsys, below):
		return errs.Invalidf("%s holds no node, but %s does; {open|give as --dir} that directory", dir, below)
	}
	return nil
}

// backupInside names a subdirectory that is a backup or a series of them, or is empty.
func backupInside(fsys vfs.FS, dir string) string {
	names, _ := fsys.List(dir) // the engine tells why it cannot be used
	for _, name := range slices.Sorted(slices.Values(names)) {
		inside := path.Join(dir, name)
		if _, err := fsys.Stat(path.Join(inside, noteName)); err == nil || series.Holds(fsys, inside) {
			return inside
		}
	}
	return ""
}

// unstartedCopy reports whether the directory has the note of a copy, and no start has been counted
// since. That shows a copy whose first Open ended after the engine had made its checkpoint a manifest.
// The note alone does not: version 0.2.0 leaves it there.
func (s *Store) unstartedCopy() bool {
	n, err := loadNote(s.cfg.FS, s.cfg.Dir)
	starts, _ := s.Keys.Number(keyStarts) // identify tells why it cannot be read
	uid, _ := s.Keys.Number(keyUID)
	return err == nil && starts > 0 && n.Starts == starts && n.UID == uid
}

// resumeCopy makes a node of a checkpoint: a key takes the place of its note.
func (s *Store) resumeCopy() error {
	if s.Self.FromCopy {
		if err := s.Keys.setOrDefer(flag(keyCopied)); err != nil {
			return err
		}
	}
	s.Self.FromCopy = s.Self.FromCopy || s.Keys.Get(keyCopied) != nil
	name := path.Join(s.cfg.Dir, noteName)
	if _, err := s.cfg.FS.Stat(name); err == nil {
		_ = s.cfg.FS.Remove(name) // one that stays is ignored
	}
	return nil
}

// ConfirmCopy records that the node has been compared with its cluster, so that later starts are
// not FromCopy.
func (s *Store) ConfirmCopy() error {
	if s.Keys.Get(keyCopied) == nil {
		return nil
	}
	return errs.FromEngine(s.Keys.Remove(keyCopied))
}
