package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"example.com/kvstore"
	"example.com/kvstore/lsm"
	"example.com/kvstore/lsm/vfs"
)

func repairCommand(out *output) *cobra.Command {
	cmd := &cobra.Command{
		Use: "repair", Args: takes(0, 0), Short: "Compare a node's data with the other owners' now, and fill the gaps",
		Example: "  kvctl repair --node n2",
	}
	id := addNode(cmd)
	return withCluster(cmd, func(ctx context.Context, r *remote, _ []string) error {
		node, failed := r.one(*id)
		if failed != nil {
			return failed
		}
		var differed, sent, received int
		var compared, missed []string
		for p, err := range node.Repair(ctx) {
			switch {
			case p.Node != "" && err != nil:
				missed = append(missed, p.Node)
			case p.Node != "" && p.Partitions == p.Total:
				compared = append(compared, p.Node)
			}
			differed, sent, received, failed = differed+p.Differed, sent+p.Sent, received+p.Received, errors.Join(failed, err)
			out.progress("%v", p)
		}
		if failed != nil && compared == nil && missed == nil {
			return failed
		}
		text := fmt.Sprintf("%d keys differed, %d records sent, %d received", differed, sent, received)
		if failed != nil {
			text += "; compared in full with " + cmp.Or(strings.Join(compared, ", "), "no member")
		}
		if missed != nil && exitCode(failed) == exitFailed { // a member that is down has no error of its own
			failed = exitf(exitRetry, "%v\nrepair again when all members answer", failed)
		}
		return cmp.Or(failed, out.result(object{"differed": differed, "sent": sent, "received": received, "compared": list(compared), "failed": list(missed)}, text))
	})
}

func checkpointCommand(out *output) *cobra.Command {
	cmd := &cobra.Command{
		Use: "checkpoint DIR", Aliases: []string{"backup"}, Args: takes(1, 1), Short: "Copy a running node's data to a new directory on its machine",
		Long: `Copy a running node's data to a new directory on its machine.

A checkpoint shares its tables with the node by hard links. Called as 'backup'
it shares nothing. Each member holds only its own partitions, so copy them all.`,
		Example: `  kvctl checkpoint copy
  kvctl backup backup-n2 --node n2`,
	}
	id := addNode(cmd)
	return withCluster(cmd, func(ctx context.Context, r *remote, args []string) error {
		dir := args[0]
		node, err := r.one(*id)
		if err == nil && dir != "" && dir[0] != '/' {
			dir, err = filepath.Abs(dir) // the node has another working directory
		}
		if err != nil {
			return err
		}
		write := node.Checkpoint
		if cmd.CalledAs() == "backup" {
			write = node.Backup
		}
		if err := write(ctx, dir); err != nil {
			return err
		}
		return out.result(object{"dir": dir}, "written to "+dir+" on the node's machine")
	})
}

func restoreCommand(out *output) *cobra.Command {
	var (
		dir string
		o   kvstore.RestoreOptions
	)
	cmd := &cobra.Command{
		Use: "restore --dir DIR SOURCE...", Args: takes(1, many), Short: "Make a new cluster of one node from checkpoints or stopped nodes",
		Example: "  kvctl restore --dir restored copy",
		RunE: func(_ *cobra.Command, sources []string) error {
			if dir == "" {
				return usagef("name the new directory with --dir")
			}
			signal.Reset() // Restore has no context, and is safe to kill
			o.Logger = out.logger(slog.LevelWarn)
			if err := kvstore.Restore(dir, sources, &o); err != nil {
				return err
			}
			serve := fmt.Sprintf("kvctl serve --dir %q", dir)
			if o.Cluster != "" {
				serve += fmt.Sprintf(" --cluster %q", o.Cluster)
			}
			return out.result(object{"dir": dir}, "restored; start it with: "+serve)
		},
	}
	f := cmd.Flags()
	f.StringVar(&dir, "dir", "", "the new `directory`, empty or not there")
	f.StringVar(&o.NodeID, "node-id", "", "the new node's `name` (default random)")
	f.StringVar(&o.Cluster, "cluster", "", "the new cluster's `name` (default kvstore)")
	f.BoolVar(&o.AllowPartial, "allow-partial", false, "go on although no source has some of the partitions")
	return cmd
}

func checkCommand(out *output) *cobra.Command {
	var dir, cold string
	cmd := &cobra.Command{
		Use: "check DIR", Args: takes(0, 1), Short: "Verify the tables and the log of a checkpoint or a stopped node",
		Example: "  kvctl check copy",
		RunE: func(_ *cobra.Command, args []string) error {
			signal.Reset() // the check has no context, and only reads
			return check(out, cmp.Or(append(args, dir)...), cold)
		},
	}
	cmd.Flags().StringVar(&dir, "dir", "", "the same as the argument")
	cmd.Flags().StringVar(&cold, "cold-dir", "", "the node's second `directory`, if it has one")
	return cmd
}

func check(out *output, dir, cold string) error {
	engine := filepath.Join(dir, "data")
	if _, err := os.Stat(engine); dir == "" || errors.Is(err, os.ErrNotExist) {
		return usagef("%q holds no data; name the --dir of a node, or a checkpoint", dir)
	}
	r, err := lsm.CheckFS(vfs.OS, engine, cold)
	if errors.Is(err, lsm.ErrLocked) {
		return fmt.Errorf("%w; stop the node, or check a checkpoint of it", err)
	} else if err != nil {
		return err
	}
	problems := []string{}
	for _, p := range r.Problems {
		problems = append(problems, p.Error())
	}
	for _, d := range r.Damaged {
		problems = append(problems, "not healed: "+d.String())
	}
	err = out.result(object{"checkpoint": r.Checkpoint, "tables": r.Tables, "table_bytes": r.TableBytes, "table_records": r.TableRecords,
		"log_bytes": r.LogBytes, "log_records": r.LogRecords, "orphans": list(r.Orphans), "problems": problems}, r.String())
	if len(problems) > 0 {
		return exitf(exitDamaged, `%q is damaged; see "Damaged files" in docs/operations.md`, dir)
	}
	return err
}
