// Package backup reads archives and copies of nodes, without a node.
//
// Open gives an Archive, which shows the keys of any time, takes bad writes back, and checks itself.
//
// kvstore.DB.Backup copies one node, which holds only its own partitions and may have missed writes.
// Check tells whether some copies together hold a whole cluster, and kvstore.Restore makes one of them.
package backup

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"text/tabwriter"
	"time"

	"example.com/kvstore/internal/backup/restore"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/filename"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/internal/store/series"
	"example.com/kvstore/lsm"
	"example.com/kvstore/lsm/vfs"
)

// Options are the settings of Check, which also works with nil.
type Options struct {
	// ColdDir is the kvstore.Options.ColdDir of stopped nodes. Backups and checkpoints need none.
	ColdDir string
	// Before is as in kvstore.RestoreOptions: it chooses among incremental backups.
	Before time.Time
	// FS holds the directories; default the operating system's.
	FS vfs.FS
}

// A Set is what Check found in some directories.
type Set struct {
	// Copies has one for each directory, or two: see Check.
	Copies []Copy
	// AsOf is the moment before which they hold every write that a quorum acknowledged. It is zero
	// if there are Gaps, or if nothing tells the time.
	AsOf time.Time
	// Gaps say, in sentences, why acknowledged writes may be missing; Notes, what else to know.
	Gaps, Notes []string
}

// A Copy is a backup, a checkpoint or the directory of a stopped node.
type Copy struct {
	Dir string
	// Err is why it cannot be restored. The fields below Files are then empty.
	Err error
	// Files is the result of verifying them; nil if that could not be done.
	Files *lsm.Report

	NodeID, Cluster string
	// ClusterID tells clusters of the same name apart.
	ClusterID string
	Epoch     uint64
	// Taken is when the copy began. For a stopped node, one that was not ready, or a copy made by
	// version 0.2.0 or before it is Estimated: about the time of its last write.
	Taken     time.Time
	Estimated bool
	// Partitions and Lacking are as in kvstore.MemberStatus, at that time.
	Partitions, Lacking int
}

// Check verifies every byte of backups, checkpoints or directories of stopped nodes, and judges
// whether together they hold a whole cluster. It starts no node and writes nothing. A directory of
// kvstore.DB.BackupIncremental stands for its newest backup and, if that lacks data, also for its
// newest complete one.
//
// They are whole if each partition has so many complete owners among them that no write at Quorum or
// LocalQuorum can have missed all: two of three. With SloppyQuorum it takes every member.
//
// The error is nil if all are sound and the set is whole. Otherwise it is kvstore.ErrDataLoss
// for Gaps, and what Restore would say of the directories. The result is of use all the same.
func Check(dirs []string, o *Options) (Set, error) {
	if len(dirs) == 0 {
		return Set{}, errs.Invalidf("name at least one directory to check")
	}
	o = cmp.Or(o, &Options{})
	fsys := o.FS
	if fsys == nil {
		fsys = vfs.OS
	}
	cold := o.ColdDir
	if fsys == vfs.OS {
		dirs = filename.AllPortable(dirs)
		cold = filename.Portable(cold)
	}
	dirs, err := series.Choose(fsys, dirs, o.Before)
	if err != nil {
		return Set{}, err
	}
	life := run.NewLife(run.Settings{Clock: run.Now, Logger: slog.New(slog.DiscardHandler)})
	defer life.Stop()
	var (
		set    Set
		intact []*store.Contents
		failed []error
	)
	for _, dir := range restore.Distinct(dirs) {
		c, files, err := store.Inspect(life, fsys, dir, cold)
		if err != nil {
			set.Copies = append(set.Copies, Copy{Dir: dir, Err: err, Files: files})
			failed = append(failed, err)
			continue
		}
		intact = append(intact, c)
		set.Copies = append(set.Copies, Copy{Dir: dir, Files: files, NodeID: c.Node, Cluster: c.Place.Name, ClusterID: fmt.Sprintf("%x", c.Place.Cluster),
			Epoch: c.Place.Number, Taken: c.Taken, Estimated: c.Estimated, Partitions: c.Place.Held.Len(), Lacking: c.Lacking})
	}
	if intact != nil {
		v, err := restore.Judge(intact)
		set.AsOf = v.AsOf
		set.Gaps = v.Gaps
		set.Notes = v.Notes
		failed = append(failed, err, v.Err())
	}
	return set, errors.Join(failed...)
}

// String is a table of the copies, and the moment up to which they are whole.
func (s Set) String() string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "directory\tnode\tcluster\tepoch\ttaken\tpartitions\tlacking")
	for _, c := range s.Copies {
		if c.Err != nil {
			fmt.Fprintf(w, "%s\t-\t-\t-\t-\t-\tunusable\n", c.Dir)
			continue
		}
		taken := c.Taken.Format(time.RFC3339)
		if c.Taken.IsZero() {
			taken = "unknown"
		} else if c.Estimated {
			taken = "about " + taken
		}
		fmt.Fprintf(w, "%s\t%s\t%s (%.8s)\t%d\t%s\t%d\t%d\n", c.Dir, c.NodeID, c.Cluster, c.ClusterID, c.Epoch, taken, c.Partitions, c.Lacking)
	}
	w.Flush()
	if !s.AsOf.IsZero() {
		fmt.Fprintf(&b, "every write that a quorum acknowledged before %s is there\n", s.AsOf.Format(time.RFC3339))
	}
	return b.String()
}
