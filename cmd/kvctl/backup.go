package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"net/url"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/internal/base/filename"
)

// A copier has a node write a copy of one kind into a directory.
type copier func(context.Context, client.Node, string) (written, error)

// written tells of a copy. Dir is empty if none was made.
type written struct {
	kvstore.BackupInfo
	keep int // of an incremental backup, whose older ones wait for prune; else 0
}

func plainCopier(write func(client.Node, context.Context, string) error) copier {
	return func(ctx context.Context, node client.Node, dir string) (written, error) {
		if err := write(node, ctx, dir); err != nil {
			return written{}, err
		}
		return written{BackupInfo: kvstore.BackupInfo{Dir: dir}}, nil
	}
}

func incrementalCopier(keep int) copier {
	return func(ctx context.Context, node client.Node, dir string) (written, error) {
		info, err := node.BackupIncremental(ctx, dir, keepAll)
		return written{info, keep}, err
	}
}

// keepAll has a node remove no backup, since it cannot know whether the run will succeed.
const keepAll = math.MaxInt32

// prune removes the old backups once the run has succeeded. The new one is safe by then, so what goes
// wrong here is a warning.
func (w *written) prune(ctx context.Context, node client.Node) {
	if w.keep == 0 {
		return
	}
	done, err := node.PruneBackups(ctx, w.Dir, w.keep)
	if errors.Is(err, kvstore.ErrInvalid) {
		// An older node prunes only after a backup. It thus makes two a run, and keeps twice as many.
		done, err = node.BackupIncremental(ctx, path.Dir(w.Dir), 2*min(w.keep, keepAll/2))
	}
	if err != nil {
		done.Warnings = []string{fmt.Sprintf("the old backups of %s were not removed; the next run tries again: %v", node.ID(), err)}
	}
	w.Removed = done.Removed
	for _, warning := range done.Warnings {
		if !slices.Contains(w.Warnings, warning) {
			w.Warnings = append(w.Warnings, warning)
		}
	}
}

// report prints the warnings of a copy, and gives its result as JSON and as text.
func (w written) report(out *output, node, machine string, complete bool) (object, string) {
	for _, warning := range w.Warnings {
		out.notef("warning: %s", warning)
	}
	o, text := object{"dir": w.Dir, "node": node, "complete": complete}, fmt.Sprintf("written to %s on %s machine", w.Dir, machine)
	if w.keep > 0 {
		o["copied_bytes"], o["shared_bytes"], o["removed"], o["warnings"] = w.CopiedBytes, w.SharedBytes, list(w.Removed), list(w.Warnings)
		text += fmt.Sprintf(": %s copied, %s shared, %d old removed", humanize.Bytes(uint64(w.CopiedBytes)), humanize.Bytes(uint64(w.SharedBytes)), len(w.Removed))
	}
	return o, text
}

func checkpointCommand(out *output) *cobra.Command {
	var (
		all, strict bool
		keep        int
	)
	cmd := &cobra.Command{
		Use: "checkpoint DIR", Aliases: []string{"backup"}, Args: takes(1, 1), Short: "Copy a running node's data, or each member's, to a new directory on its machine",
		Long: `Copy a running node's data to a new directory on its machine.

A checkpoint shares its tables with the node by hard links. Called as 'backup'
it shares nothing. Each member holds only its own partitions: with --all each
writes DIR/ID on its own machine. That fails if a member is down or lacks data,
but copies the others. 'kvctl check' judges the copies.

'backup --keep 7' is incremental. Give it the same DIR each time: it adds a
subdirectory that shares unchanged tables with the one before by hard links,
and, if the whole run has succeeded, removes all but the newest 7. Each can be
restored by itself.`,
		Example: `  kvctl checkpoint copy
  kvctl backup backup-n2 --node n2
  kvctl backup --all tonight
  kvctl backup --all --keep 7 nightly`,
	}
	id := addNode(cmd)
	cmd.Flags().BoolVar(&all, "all", false, "copy every member; implies --strict")
	cmd.Flags().BoolVar(&strict, "strict", false, "fail if the node still lacks data after --timeout (default: warn)")
	cmd.Flags().IntVar(&keep, "keep", 0, "make an incremental backup, and keep this `number` of them in DIR")
	cmd.MarkFlagsMutuallyExclusive("all", "node")
	return withCluster(cmd, func(ctx context.Context, r *remote, args []string) (err error) {
		dir := args[0]
		if dir == "" {
			return usagef("name the directory")
		}
		if dir[0] != '/' {
			if dir, err = filepath.Abs(dir); err != nil { // the node has another working directory
				return err
			}
			warnOfWindowsName(out, r.addrs, args[0], dir)
		}
		write := plainCopier(client.Node.Checkpoint)
		switch incremental := cmd.Flags().Changed("keep"); {
		case incremental && cmd.CalledAs() != "backup":
			return usagef("--keep is for 'kvctl backup'")
		case incremental && keep < 1:
			return usagef("--keep is %d, but a backup keeps at least itself; give 1 or more", keep)
		case incremental:
			write = incrementalCopier(keep)
		case cmd.CalledAs() == "backup":
			write = plainCopier(client.Node.Backup)
		}
		if all {
			return copyAll(ctx, out, r, write, dir)
		}
		node, err := r.one(*id)
		if err != nil {
			return err
		}
		var patience time.Duration
		if strict {
			patience = r.options.Timeout
		}
		w, s, err := copyNode(ctx, node, write, dir, patience)
		if err != nil {
			return err
		}
		lack := lackOf(s)
		if lack == "" && slices.ContainsFunc(s.Members, func(m kvstore.MemberStatus) bool { return m.Self && m.Partitions == 0 }) {
			lack = s.NodeID + " owns no partitions, so its copy holds no keys; copy the cluster with --all"
		}
		if lack == "" || !strict {
			w.prune(ctx, node)
		}
		result, text := w.report(out, node.ID(), "the node's", lack == "")
		switch {
		case lack != "" && strict:
			return exitf(exitRetry, "%s was written, but %s", w.Dir, lack)
		case lack != "":
			out.notef("warning: %s", lack)
		}
		return out.result(result, text)
	})
}

// copyNode copies a node, and gives its status of just before. It first gives the node
// some time to catch up, since under load a few hints are often on their way.
func copyNode(ctx context.Context, node client.Node, write copier, dir string, patience time.Duration) (w written, s kvstore.Status, err error) {
	for began := time.Now(); ; {
		s, err = node.Status(ctx)
		if err != nil {
			return w, s, err
		}
		if lackOf(s) == "" || time.Since(began) >= patience {
			w, err = write(ctx, node, dir)
			return w, s, err
		}
		select {
		case <-ctx.Done():
			return w, s, ctx.Err()
		case <-time.After(200 * time.Millisecond):
		}
	}
}

// lackOf says what a copy of the node that gave the status would lack, or is empty.
func lackOf(s kvstore.Status) string {
	i := slices.IndexFunc(s.Members, func(m kvstore.MemberStatus) bool { return m.Self })
	switch {
	case i < 0:
		return fmt.Sprintf("%s is no member, so its copy holds nothing of use; copy it again when it has joined", s.NodeID)
	case !s.Ready:
		return fmt.Sprintf("%s is not ready, so it cannot tell what its copy lacks; its log says what it waits for", s.NodeID)
	case s.Members[i].Lacking > 0:
		m := s.Members[i]
		return fmt.Sprintf("%s lacks data of %d of its %d partitions, and so does its copy; copy it again when 'kvctl status' shows it lacking 0", m.ID, m.Lacking, max(m.Lacking, m.Partitions))
	}
	return ""
}

// copyAll copies all members at once, so that their moments are near each other. A member that
// fails does not stop the others: most copies are better than none.
func copyAll(ctx context.Context, out *output, r *remote, write copier, dir string) error {
	before, err := r.Node("").Status(ctx)
	if err != nil {
		return err
	}
	if len(before.Members) == 0 {
		return exitf(exitRetry, "%s has not joined a cluster; give the --addr of a member", before.NodeID)
	}
	made := make([]written, len(before.Members))
	failed := make([]error, len(before.Members))
	var copying sync.WaitGroup
	for i, m := range before.Members {
		copying.Go(func() {
			w, s, err := copyNode(ctx, r.Node(m.ID), write, memberDir(dir, m.ID), r.options.Timeout)
			made[i] = w
			switch lack := lackOf(s); {
			case w.Dir == "":
				failed[i] = fmt.Errorf("%s was not copied: %w", m.ID, err)
			case err != nil:
				failed[i] = fmt.Errorf("%s: %w", m.ID, err)
			case lack != "":
				failed[i] = exitf(exitRetry, "%s", lack)
			}
		})
	}
	copying.Wait()
	err = errors.Join(failed...)
	if err == nil {
		err = sameOwners(ctx, r, before)
	}
	if err == nil {
		for i, m := range before.Members {
			copying.Go(func() { made[i].prune(ctx, r.Node(m.ID)) })
		}
		copying.Wait()
	}
	copies := []object{}
	lines := []string{}
	for i, m := range before.Members {
		if made[i].Dir != "" {
			result, text := made[i].report(out, m.ID, "its", failed[i] == nil)
			copies = append(copies, result)
			lines = append(lines, m.ID+": "+text)
		}
	}
	if err != nil {
		where := " into a new directory"
		if slices.ContainsFunc(made, func(w written) bool { return w.keep > 0 }) {
			where = ""
		}
		err = fmt.Errorf("not every member has a complete copy:\n%w\ntake another backup%s when that is mended; 'kvctl check' tells whether these copies are enough", err, where)
	}
	return cmp.Or(err, out.result(object{"dir": dir, "copies": copies, "complete": err == nil}, strings.Join(lines, "\n")))
}

// sameOwners fails if the members, or their shares, are no longer those of before.
func sameOwners(ctx context.Context, r *remote, before kvstore.Status) error {
	after, err := r.Node("").Status(ctx)
	same := func(a, b kvstore.MemberStatus) bool { return a.ID == b.ID && a.Partitions == b.Partitions }
	if err == nil && !slices.EqualFunc(before.Members, after.Members, same) {
		return exitf(exitRetry, "the members changed meanwhile")
	}
	return err
}

// memberDir is where a member writes its copy. Two slashes in front stay, since to a node on Windows they
// begin the name of a network share.
func memberDir(dir, id string) string {
	joined := path.Join(dir, dirName(id))
	if strings.HasPrefix(dir, "//") {
		return "/" + joined
	}
	return joined
}

// warnOfWindowsName warns if kvctl has put its own drive before a name for nodes on other machines. A node
// that does not run on Windows takes the result for a relative name.
func warnOfWindowsName(out *output, addrs []string, given, full string) {
	isRemote := slices.ContainsFunc(addrs, func(addr string) bool { return !isLoopback(addr) })
	if isRemote && filename.Windows.Volume(given) == "" && filename.Windows.Volume(full) != "" {
		out.notef("warning: %s stands for %s; for a node that does not run on Windows, give a name that begins with /", given, full)
	}
}

// dirName makes the name of a visible directory of a node's id, which may be any text.
func dirName(id string) string {
	name := strings.ReplaceAll(url.PathEscape(id), ":", "%3A")
	if rest, hidden := strings.CutPrefix(name, "."); hidden {
		return "%2E" + rest
	}
	return name
}
