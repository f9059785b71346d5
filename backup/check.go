// Package backup reads archives and node backups without opening a node.
//
// Open returns an Archive, a cluster's continuous backup. It can read keys as of a past time, undo bad writes, and
// verify itself.
//
// kvstore.DB.Backup copies one node, which holds only its own partitions and may have missed writes. Check reports
// whether a set of such copies contains all of a cluster's data, and kvstore.Restore builds a cluster from them.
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

// Options configures Check. A nil *Options selects the defaults.
type Options struct {
	// ColdDir is the kvstore.Options.ColdDir that the nodes ran with. It is needed only to check the data
	// directories of stopped nodes.
	ColdDir string
	// Before selects which incremental backup to check by time, like kvstore.RestoreOptions.Before.
	Before time.Time
	// FS is the file system that holds the directories. The default is the operating system's.
	FS vfs.FS
}

// A Set is the result of Check for a set of backup directories.
type Set struct {
	// Copies has one entry per directory. If the newest backup in a directory of incremental backups lacks data,
	// the newest complete one gets a second entry.
	Copies []Copy
	// AsOf is how recent the set is: the copies contain every write that a quorum acknowledged before this time. It
	// is zero if there are Gaps, or if the time is unknown.
	AsOf time.Time
	// Gaps lists human-readable reasons why acknowledged writes may be missing. Notes lists other remarks.
	Gaps, Notes []string
}

// A Copy describes one copy of a node's data: a backup, a checkpoint or the directory of a stopped node.
type Copy struct {
	Dir string
	// Err is the reason why the copy cannot be restored. If it is set, the fields after Files are empty.
	Err error
	// Files is the result of verifying the copy's files, or nil if they could not be verified.
	Files *lsm.Report

	NodeID, Cluster string
	// ClusterID distinguishes clusters with the same name.
	ClusterID string
	Epoch     uint64
	// Taken is when the copy began. That time is unknown for a stopped node, a node that was not ready, and a copy
	// made by version 0.2.0 or earlier. Estimated is then set, and Taken is the approximate time of the last write.
	Taken     time.Time
	Estimated bool
	// Partitions is the number of partitions that the node owned at the time of the copy. Lacking is how many of
	// them were missing data, as in kvstore.MemberStatus.
	Partitions, Lacking int
}

// Check verifies the checksums of all data in the given backups, checkpoints or directories of stopped nodes, and
// determines whether together they contain all of a cluster's data. It starts no node and writes nothing. For a
// directory written by kvstore.DB.BackupIncremental, it checks the newest backup and, if that lacks data, also the
// newest complete backup.
//
// The set is complete if every write at consistency level Quorum or LocalQuorum must be in at least one copy. That
// takes enough replicas of each partition, such as two of three, not counting replicas that lacked data. With
// SloppyQuorum the set must include every member.
//
// The error is nil if all copies are intact and the set is complete. Otherwise it wraps kvstore.ErrDataLoss if
// there are Gaps, and the errors that Restore would return for the directories. The returned Set is valid even if
// there is an error.
//
// A node that is in the set twice counts once, and a proxy or a joining node not at all. A copy from before a change of
// members counts only for the partitions that its node still owns, according to the newest copy. A copy that was made
// before its node had recovered from damage fails the check, even if it is the only one.
func Check(backupDirs []string, o *Options) (Set, error) {
	if len(backupDirs) == 0 {
		return Set{}, errs.Invalidf("name at least one directory to check")
	}
	o = cmp.Or(o, &Options{})
	fsys := cmp.Or(o.FS, vfs.OS)
	cold := o.ColdDir
	if fsys == vfs.OS {
		backupDirs = filename.ToPortableNames(backupDirs)
		cold = filename.ToPortable(cold)
	}
	backupDirs, err := series.ChooseBackups(fsys, backupDirs, o.Before)
	if err != nil {
		return Set{}, err
	}
	life := run.NewLifecycle(run.Settings{Clock: time.Now, Logger: slog.New(slog.DiscardHandler)})
	defer life.Stop()
	var (
		set    Set
		intact []*store.DirSummary
		failed []error
	)
	for _, dir := range restore.DistinctDirs(backupDirs) {
		c, files, err := store.InspectDir(life, fsys, dir, cold)
		if err != nil {
			set.Copies = append(set.Copies, Copy{Dir: dir, Err: err, Files: files})
			failed = append(failed, err)
			continue
		}
		intact = append(intact, c)
		set.Copies = append(set.Copies, Copy{Dir: dir, Files: files, NodeID: c.Node,
			Cluster: c.Place.Name, ClusterID: fmt.Sprintf("%x", c.Place.Cluster),
			Epoch: c.Place.Number, Taken: c.Taken, Estimated: c.Estimated, Partitions: c.Place.Held.Len(), Lacking: c.Lacking})
	}
	if intact != nil {
		v, err := restore.CheckCoverage(intact)
		set.AsOf = v.AsOf
		set.Gaps = v.Gaps
		set.Notes = v.Notes
		failed = append(failed, err, v.Err())
	}
	return set, errors.Join(failed...)
}

// String formats the copies as a table, followed by the time up to which the set is complete.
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
		fmt.Fprintf(w, "%s\t%s\t%s (%.8s)\t%d\t%s\t%d\t%d\n",
			c.Dir, c.NodeID, c.Cluster, c.ClusterID, c.Epoch, taken, c.Partitions, c.Lacking)
	}
	w.Flush()
	if !s.AsOf.IsZero() {
		fmt.Fprintf(&b, "every write that a quorum acknowledged before %s is included\n", s.AsOf.Format(time.RFC3339))
	}
	return b.String()
}
