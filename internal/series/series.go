package series

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"example.com/kvstore/internal/errs"
	"example.com/kvstore/lsm/vfs"
)

// The names that are no backups. They are hidden, so that a shell's * gives only backups.
const (
	LockName        = ".backups.lock"
	UnfinishedName  = ".unfinished"
	discardedPrefix = ".discarded-"
)

// timeLayout has no colon, which some volumes refuse.
const timeLayout = "20060102T150405Z"

// A Backup is one of a series.
type Backup struct {
	Dir    string
	Number uint64
	Began  time.Time // rounded down to a second
}

func nameOf(number uint64, began time.Time) string {
	return fmt.Sprintf("%06d-%s", number, began.UTC().Format(timeLayout))
}

// named gives those entries of dir that have the name of a backup, the newest first.
func named(dir string, entries []string) (all []Backup) {
	for _, name := range entries {
		digits, moment, _ := strings.Cut(name, "-")
		number, _ := strconv.ParseUint(digits, 10, 63)
		began, _ := time.Parse(timeLayout, moment)
		if name == nameOf(number, began) {
			all = append(all, Backup{path.Join(dir, name), number, began})
		}
	}
	slices.SortFunc(all, func(a, b Backup) int { return cmp.Or(cmp.Compare(b.Number, a.Number), b.Began.Compare(a.Began)) })
	return all
}

// Holds reports whether dir is a series, or a copy of one. It may have no backup yet.
func Holds(fsys vfs.FS, dir string) bool {
	entries, _ := fsys.List(dir) // whoever uses it learns why it cannot be listed
	return slices.Contains(entries, LockName) || named(dir, entries) != nil
}

// List gives the backups in dir, the newest first, and the directory for one that begins now.
func List(fsys vfs.FS, dir string, now time.Time) (backups []Backup, next string, err error) {
	entries, err := fsys.List(dir)
	if err != nil {
		return nil, "", err
	}
	backups = named(dir, entries)
	number := uint64(1)
	if backups != nil {
		number = backups[0].Number + 1
	}
	backups = slices.DeleteFunc(backups, func(b Backup) bool { return opened(fsys, b.Dir) })
	return backups, path.Join(dir, nameOf(number, now)), nil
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
			all, last = append(all, path.Join(dir, name)), max(last, number)
		}
	}
	return all, path.Join(dir, fmt.Sprint(discardedPrefix, last+1)), nil
}

// opened reports whether the backup in dir was opened as a node.
func opened(fsys vfs.FS, dir string) bool {
	_, err := fsys.Stat(path.Join(dir, "data", "manifest"))
	return err == nil
}

// Remains reports whether a backup that List gave has since been neither renamed nor opened as a node.
func Remains(fsys vfs.FS, dir string) bool {
	_, err := fsys.Stat(dir)
	return !errors.Is(err, fs.ErrNotExist) && !opened(fsys, dir)
}

// Choose puts in the place of each series its newest backup, or the newest that began before a
// moment unless that is zero. A series without one is left out if another has one: its node may have
// joined later, and whoever judges the copies tells if it is missed.
func Choose(fsys vfs.FS, dirs []string, before time.Time) (chosen []string, err error) {
	var lack error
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
		i := slices.IndexFunc(backups, func(b Backup) bool { return before.IsZero() || b.Began.Before(before.Truncate(time.Second)) })
		switch {
		case i >= 0:
			chosen = append(chosen, backups[i].Dir)
		case len(backups) == 0:
			lack = cmp.Or(lack, errs.Invalidf("%s holds no finished backup; make one, or name another directory", dir))
		default:
			lack = errs.Invalidf("%s holds no backup from before %s; its oldest began at %s", dir, before.UTC().Format(time.RFC3339), backups[len(backups)-1].Began.Format(time.RFC3339))
		}
	}
	if chosen == nil {
		return nil, lack
	}
	return chosen, nil
}
