package kvstore

import (
	"cmp"
	"log/slog"
	"time"

	"example.com/kvstore/internal/backup/restore"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/outlet"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/lsm/vfs"
)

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
	opts := (&Options{NodeID: o.NodeID, Cluster: o.Cluster, Logger: o.Logger, FS: o.FS}).withDefaults(dir)
	if err := opts.validate(); err != nil {
		return err
	}
	opts.Logger = outlet.Guard(opts.Logger)
	life := run.NewLife(run.Settings{Clock: opts.Clock, Logger: opts.Logger})
	defer life.Stop()
	err := restore.Run(life, opts.storeConfig(dir, nil), from, restore.Options{Strict: o.Strict, AllowPartial: o.AllowPartial, ColdDir: o.ColdDir, Before: o.Before})
	return errs.Public(err)
}
