package series

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/lsm/vfs"
)

// The names that are no backups. They are hidden, so that a shell's * gives only backups.
const (
	LockName        = ".backups.lock"
	UnfinishedName  = ".unfinished"
	discardedPrefix = ".discarded-"
)

// NoteName is the file in which a backup says what it is.
const NoteName = "backup.json"

// maxMetadataBytes bounds what is read of that file.
const maxMetadataBytes = 16 << 20

// timeLayout has no colon, which some volumes refuse.
const timeLayout = "20060102T150405Z"

// A Backup is one of a series.
type Backup struct {
	Dir    string
	Number uint64
	Began  time.Time // rounded down to a second
	Note
}

// A Note is what the choice among backups needs of their file NoteName.
type Note struct {
	// Numbering is the name of the backup with which the numbers began. They begin again in an empty
	// directory, so only backups that agree in it can be compared by number. Earlier versions left it out.
	Numbering string   `json:"numbering,omitempty"`
	ClusterID string   `json:"cluster_id"`
	Members   []string `json:"members"`
	// Ready says that a majority had told the node that its directory is no older copy.
	Ready   bool `json:"ready"`
	Lacking int  `json:"lacking"`
}

// Complete reports whether the node was known to lack nothing.
func (n Note) Complete() bool { return n.Ready && n.Lacking == 0 }

// readMetadata is empty if the note cannot be read. Whoever uses the backup tells what is wrong with it.
func readMetadata(fsys vfs.FS, dir string) (n Note) {
	f, err := fsys.Open(path.Join(dir, NoteName))
	if err != nil {
		return Note{}
	}
	defer f.Close()
	if err := json.NewDecoder(io.NewSectionReader(f, 0, maxMetadataBytes)).Decode(&n); err != nil {
		return Note{}
	}
	return n
}

func backupName(number uint64, began time.Time) string {
	return fmt.Sprintf("%06d-%s", number, began.UTC().Format(timeLayout))
}

// parseBackupNames gives those entries of dir that have the name of a backup, the highest number first.
func parseBackupNames(dir string, entries []string) (all []Backup) {
	for _, name := range entries {
		digits, moment, _ := strings.Cut(name, "-")
		number, _ := strconv.ParseUint(digits, 10, 63)
		began, _ := time.Parse(timeLayout, moment)
		if name == backupName(number, began) {
			all = append(all, Backup{Dir: path.Join(dir, name), Number: number, Began: began})
		}
	}
	slices.SortFunc(all, func(a, b Backup) int { return cmp.Or(cmp.Compare(b.Number, a.Number), b.Began.Compare(a.Began)) })
	return all
}

// Holds reports whether dir is a series, or a copy of one. It may have no backup yet.
func Holds(fsys vfs.FS, dir string) bool {
	entries, _ := fsys.List(dir) // whoever uses it learns why it cannot be listed
	return slices.Contains(entries, LockName) || parseBackupNames(dir, entries) != nil
}

// List gives the backups in dir, the newest first, and the directory for one that begins now.
func List(fsys vfs.FS, dir string, now time.Time) (backups []Backup, next string, err error) {
	entries, err := fsys.List(dir)
	if err != nil {
		return nil, "", err
	}
	backups = parseBackupNames(dir, entries)
	number := uint64(1)
	if backups != nil {
		number = backups[0].Number + 1
	}
	backups = slices.DeleteFunc(backups, func(b Backup) bool { return wasOpenedAsNode(fsys, b.Dir) })
	for i, b := range backups {
		backups[i].Note = readMetadata(fsys, b.Dir)
	}
	return newestFirst(backups), path.Join(dir, backupName(number, now)), nil
}

// newestFirst sorts by time. The backups of one numbering then take their places among the others in
// the order of their numbers, because a clock may have been set back.
func newestFirst(byNumber []Backup) []Backup {
	numberings := map[string][]Backup{}
	for _, b := range byNumber {
		numberings[b.Numbering] = append(numberings[b.Numbering], b)
	}
	all := slices.Clone(byNumber)
	slices.SortStableFunc(all, func(a, b Backup) int { return b.Began.Compare(a.Began) })
	for i, b := range all {
		rest := numberings[b.Numbering]
		all[i], numberings[b.Numbering] = rest[0], rest[1:]
	}
	return all
}

// Discarded gives the directories in dir that wait to be deleted, and a name for one more.
func Discarded(fsys vfs.FS, dir string) (all []string, next string, err error) {
	entries, err := fsys.List(dir)
	if err != nil {
		return nil, "", err
	}
	var last uint64
	for _, name := range entries {
		digits, ok := strings.CutPrefix(name, discardedPrefix)
		if number, err := strconv.ParseUint(digits, 10, 63); ok && err == nil {
			all = append(all, path.Join(dir, name))
			last = max(last, number)
		}
	}
	return all, path.Join(dir, fmt.Sprint(discardedPrefix, last+1)), nil
}

// wasOpenedAsNode reports whether the backup in dir was opened as a node.
func wasOpenedAsNode(fsys vfs.FS, dir string) bool {
	_, err := fsys.Stat(path.Join(dir, "data", "manifest"))
	return err == nil
}

// IsEngine reports whether dir itself has the files of a node's engine, or of a finished copy of one.
// A directory that is named like such a file does not count, since it may be a backup.
func IsEngine(fsys vfs.FS, dir string) bool {
	return slices.ContainsFunc([]string{"manifest", "checkpoint"}, func(name string) bool {
		info, err := fsys.Stat(path.Join(dir, name))
		return err == nil && !info.Dir
	})
}

// Remains reports whether a backup that List gave has since been neither renamed nor opened as a node.
func Remains(fsys vfs.FS, dir string) bool {
	_, err := fsys.Stat(dir)
	return !errors.Is(err, fs.ErrNotExist) && !wasOpenedAsNode(fsys, dir)
}

// Choose puts in the place of each series its newest backup, or the newest that began before a
// moment unless that is zero: see newest. A series without one is left out if another has one: its node may have
// joined later, and whoever judges the copies tells if it is missed.
func Choose(fsys vfs.FS, dirs []string, before time.Time) (chosen []string, err error) {
	var noBackupErr error
	for _, dir := range dirs {
		if !Holds(fsys, dir) {
			if !before.IsZero() {
				return nil, errs.Invalidf("{Before|--before} chooses among incremental backups, and %s holds none; name the directory that was given to {BackupIncremental|'kvctl backup --keep'}", dir)
			}
			chosen = append(chosen, dir)
			continue
		}
		backups, _, err := List(fsys, dir, before)
		if err != nil {
			return nil, errs.FromOpen(dir, err)
		}
		early := slices.DeleteFunc(slices.Clone(backups), func(b Backup) bool { return !before.IsZero() && !b.Began.Before(before.Truncate(time.Second)) })
		switch {
		case len(early) > 0:
			some, err := chooseNewest(early)
			if err != nil {
				return nil, err
			}
			chosen = append(chosen, some...)
		case len(backups) == 0:
			noBackupErr = cmp.Or(noBackupErr, errs.Invalidf("%s holds no finished backup; make one, or name another directory", dir))
		default:
			noBackupErr = errs.Invalidf("%s holds no backup from before %s; its oldest began at %s", dir, before.UTC().Format(time.RFC3339), backups[len(backups)-1].Began.Format(time.RFC3339))
		}
	}
	if chosen == nil {
		return nil, noBackupErr
	}
	return chosen, nil
}

// chooseNewest gives the first of some backups. If its node lacked data, it adds the newest that is
// complete: the one has the latest writes, and the other counts as an owner. A single node has no
// horizons, without which the older copy would bring deleted keys back.
func chooseNewest(backups []Backup) (dirs []string, err error) {
	first := backups[0]
	later := slices.IndexFunc(backups, func(b Backup) bool { return b.Numbering == "" && b.Began.After(first.Began) })
	if first.Numbering == "" && later >= 0 {
		return nil, errs.Invalidf("%s has the higher number and %s the later time, so a clock was set back or the numbers began again; name the one to use in the place of %s",
			first.Dir, backups[later].Dir, path.Dir(first.Dir))
	}
	complete := slices.IndexFunc(backups, Backup.Complete)
	if complete <= 0 {
		return []string{first.Dir}, nil
	}
	older := backups[complete]
	bothHaveHorizons := len(first.Members) > 1 && len(older.Members) > 1
	if bothHaveHorizons && older.ClusterID == first.ClusterID {
		return []string{first.Dir, older.Dir}, nil
	}
	return []string{first.Dir}, nil
}
