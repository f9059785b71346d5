package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"example.com/kvstore"
)

// wildcards are the characters with which users of Redis or a shell write patterns.
const wildcards = "*?["

// A bulk delete ends a batch once the number of keys or their total size reaches these limits.
const (
	deleteBatchKeys  = 1024
	deleteBatchBytes = 256 << 10
)

func delCommand(out *output) *cobra.Command {
	cmd := &cobra.Command{
		Use: "del KEY...", Aliases: []string{"delete"},
		Short: "Delete keys by name, by prefix or by group",
		Long: `Delete keys by name, whether or not they have a value. A key is never a pattern,
nor the name of a group.

--prefix, --group with --all, and --group-prefix delete many keys. They ask for
confirmation on a terminal, and need --yes elsewhere. Such a delete is not
atomic, and is safe to repeat.`,
		Example: `  kvctl del greeting balance
  kvctl del --prefix cache: --dry-run
  kvctl del --group sessions/ann --all --yes
  kvctl del --group-prefix sessions/ --yes`,
	}
	level := addLevelFlag(cmd)
	replaces := addReplacesFlag(cmd)
	ifVersion := addIfVersionFlag(cmd)
	selected := addSelectionFlags(cmd)
	selected.searchAllGroups = true
	selected.groupNeedsAll = true
	f := cmd.Flags()
	all := f.Bool("all", false, "with --group: delete all keys in the group")
	dryRun := f.Bool("dry-run", false, "only list the keys that would be deleted")
	yes := f.BoolP("yes", "y", false, "do not ask for confirmation")
	cmd.Args = func(cmd *cobra.Command, keys []string) error {
		bulk := *all || f.Changed("prefix") || selected.groupPrefix.given
		switch {
		case !bulk && len(keys) == 0:
			return errors.New("wrong number of arguments; use kvctl del KEY..., --prefix, --group with --all, or --group-prefix")
		case (*replaces != nil || *ifVersion != nil) && len(keys) != 1:
			return errors.New("a version belongs to one key; give only one key with --replaces or --if-version")
		case len(keys) > 0 && (bulk || *dryRun):
			return errors.New("--prefix, --group-prefix, --all and --dry-run cannot be combined with keys")
		case *all && !selected.selectsKeyGroups():
			return errors.New("--all needs --group")
		case f.Changed("prefix") && selected.prefix == "", selected.groupPrefix.given && selected.groupPrefix.Group == "":
			return errors.New("an empty prefix would delete everything; give at least one character")
		case bulk && !*yes && !*dryRun && !canPrompt():
			return errors.New("there is no terminal to ask for confirmation; add --yes to delete, or --dry-run to list the keys")
		}
		return selected.validate()
	}
	return withCluster(cmd, out, func(ctx context.Context, r *remote, keys []string) error {
		if len(keys) == 0 {
			d := bulkDelete{remote: r, out: out, selected: selected, level: *level}
			switch {
			case *dryRun:
				err := d.list(ctx)
				if err == nil {
					out.nextCommand = commandAfterDryRun(cmd, map[string]string{"yes": "true"})
				}
				return err
			case *yes:
				return d.run(ctx, out)
			}
			return d.confirmAndRun(ctx)
		}
		for i, name := range keys {
			key := selected.group.key(name)
			if strings.ContainsAny(name, wildcards) {
				if _, err := r.Get(ctx, key, *level); err != nil {
					out.notef("%q is taken as one key, not as a pattern; to delete many keys, use --prefix", name)
				}
			}
			if err := r.Delete(ctx, key, *level, *replaces, *ifVersion); err != nil {
				return fmt.Errorf("after %d of %d keys: %w", i, len(keys), wrapConditionError(err, *ifVersion != nil))
			}
		}
		return out.printResult(jsonObject{"deleted": len(keys)}, "")
	})
}

// canPrompt reports whether standard input is a terminal. It rules out the null device, which cron and systemd
// provide, and which isTerminal mistakes for a terminal.
func canPrompt() bool {
	stdin, _ := os.Stdin.Stat()
	null, _ := os.Stat(os.DevNull)
	return isTerminal(os.Stdin) && !os.SameFile(stdin, null)
}

// A bulkDelete deletes the keys of a selection. It holds one batch of keys in memory.
type bulkDelete struct {
	remote   *remote
	out      *output
	selected *selection
	level    kvstore.Consistency
	// found counts the keys of the latest scan.
	found keyCount
}

// forEachBatch passes the selected keys to handle in batches, and returns the number of keys that were handled.
// Warnings go to the notes parameter, and progress lines start with verb, such as "counting". If a partition has
// lost data, forEachBatch handles the keys of the other partitions before it returns the error.
func (d *bulkDelete) forEachBatch(
	ctx context.Context, notes *output, verb string, handle func(keys []string) error,
) (handled int, failed error) {
	var keys []string
	size := 0
	d.found = keyCount{}
	locks := lockFinder{kv: d.remote, level: d.level, retrier: d.remote.newRetrier(d.out)}
	defer locks.warn(notes)
	for it, err := range d.selected.scan(ctx, d.remote, d.remote, notes, d.level, "", kvstore.KeysOnly) {
		if err != nil {
			failed = err
			continue
		}
		if !d.selected.selectsKeyGroups() && groupHasPrefix(it.Key, "") {
			// The user did not select groups, but a binary prefix has matched the encoded form of a key in a group.
			continue
		}
		keys = append(keys, strings.Clone(it.Key))
		d.found.add(keys[len(keys)-1])
		locks.add(it)
		size += len(it.Key)
		d.out.printProgress("%s: %d keys so far", verb, handled+len(keys))
		if len(keys) < deleteBatchKeys && size < deleteBatchBytes {
			continue
		}
		locks.readCandidates(ctx)
		if err := handle(keys); err != nil {
			return handled, err
		}
		handled += len(keys)
		keys = keys[:0]
		size = 0
	}
	if len(keys) > 0 {
		locks.readAtLeast(ctx, minLockChecks)
		if err := handle(keys); err != nil {
			return handled, cmp.Or(failed, err)
		}
		handled += len(keys)
	}
	return handled, failed
}

// list prints the keys that run would delete.
func (d *bulkDelete) list(ctx context.Context) error {
	w := bufio.NewWriter(d.out.stdout)
	n, err := d.forEachBatch(ctx, d.out, "listing", func(keys []string) error {
		for _, key := range keys {
			d.out.print(w, keyToJSON(key), d.selected.group.displayKey(key))
		}
		return w.Flush()
	})
	if err == nil {
		d.found.printIfGrouped(d.out)
		text := fmt.Sprintf("dry run, nothing was deleted; %d would be deleted", n)
		d.out.addToSummary(jsonObject{"deleted": n, "dry_run": true}, text)
	}
	return err
}

// confirmAndRun counts the keys, and deletes them if the user agrees.
func (d *bulkDelete) confirmAndRun(ctx context.Context) error {
	n, err := d.forEachBatch(ctx, d.out, "counting", func([]string) error { return nil })
	if err != nil {
		return err
	}
	if n == 0 {
		return d.printTotal(0)
	}
	found := fmt.Sprintf("%d found", n)
	if d.found.groups > 0 {
		found = d.found.String()
	}
	fmt.Fprintf(d.out.stderr, "Delete all keys %v (%s)? [y/N] ", d.selected, found)
	in, err := openInput(ctx, "-")
	if err != nil {
		return err
	}
	defer in.Close()
	lines := bufio.NewScanner(in)
	lines.Scan()
	if answer := strings.ToLower(strings.TrimSpace(lines.Text())); answer != "y" && answer != "yes" {
		return errors.New("nothing was deleted; answer y, or add --yes")
	}
	// The scan that counted the keys has already warned about any keys that are left out. Discard the second scan's
	// warnings, and limit the time spent on them.
	d.selected.searchAllGroups = false
	return d.run(ctx, &output{stderr: io.Discard})
}

// run deletes the keys.
func (d *bulkDelete) run(ctx context.Context, notes *output) error {
	retrier := d.remote.newRetrier(d.out)
	n, err := d.forEachBatch(ctx, notes, "deleting", func(keys []string) error {
		var batch kvstore.Batch
		for _, key := range keys {
			batch.Delete(key)
		}
		for {
			err := d.remote.Apply(ctx, &batch, d.level)
			if !retrier.waitToRetry(ctx, err) {
				return withWriteExitCode(err)
			}
		}
	})
	if err != nil {
		return fmt.Errorf("stopped with %d or more keys deleted; the command is safe to repeat: %w", n, err)
	}
	return d.printTotal(n)
}

func (d *bulkDelete) printTotal(n int) error {
	d.found.printIfGrouped(d.out)
	return d.out.printResult(jsonObject{"deleted": n}, fmt.Sprintf("%d deleted", n))
}
