package main

import (
	"cmp"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"example.com/kvstore"
	"example.com/kvstore/cmd/kvctl/internal/records"
	"example.com/kvstore/cmd/kvctl/internal/rediscopy"
	"example.com/kvstore/crdt"
	"example.com/kvstore/lsm/vfs"
)

func exportCommand(out *output) *cobra.Command {
	cmd := &cobra.Command{
		Use: "export [FILE | URL]", Args: argCountBetween(0, 1), Short: "Write all keys as JSON lines or CSV, or copy them to Redis",
		Long: `Write all keys as JSON lines or CSV, to a file or standard output, or copy them
to a Redis server.

The file appears, or replaces an older one, only when it is complete. A name that
ends in .gz is compressed. Writes during the export may or may not be in it.

` + redisHelp,
		Example: `  kvctl export all.jsonl
  kvctl export --prefix session/ --format csv
  kvctl export redis://127.0.0.1:6379/1`,
	}
	var format records.Format
	level := addLevelFlag(cmd)
	selected := addSelectionFlags(cmd)
	cmd.Flags().Var(newFlagWithParser(&format, "jsonl|csv|tsv", records.ParseFormat), "format",
		"the file format (default from the file name, or jsonl)")
	dryRun := cmd.Flags().Bool("dry-run", false, "write nothing to Redis, and report what would be refused")
	allowEvictions := cmd.Flags().Bool("allow-evictions", false, "continue if Redis evicts keys, which may include exported ones")
	verify := addVerifyFlags(cmd, exportAllowances)
	keysFrom := addKeysFromFlag(cmd)
	redis := addRedisFlags(cmd)
	cmd.PreRunE = func(cmd *cobra.Command, args []string) error {
		onlyForRedis := []string{"dry-run", "verify", "allow-evictions", "allow-stale-replica", "keys-from"}
		return cmp.Or(checkTransferFlags(cmd, cmp.Or(args...), []string{"format"}, onlyForRedis), verify.validate())
	}
	return withCluster(cmd, out, func(ctx context.Context, r *remote, args []string) error {
		if err := selected.validate(); err != nil {
			return err
		}
		name := cmp.Or(args...)
		if verify.enabled && selected.selectsKeyGroups() {
			return usagef("Redis has no groups to compare; select the keys for --verify with --prefix")
		}
		if *keysFrom != "" && selected.selectsKeyGroups() {
			return usagef("--keys-from cannot be combined with --group or --group-prefix")
		}
		if verify.enabled {
			v := verification{remote: r, out: out, level: *level, flags: verify}
			o := rediscopy.CompareOptions{ReadOptions: rediscopy.ReadOptions{Prefix: selected.prefix}, IsExport: true}
			return v.run(ctx, redis, name, o)
		}
		e := exporter{
			out:    out,
			format: cmp.Or(format, records.FormatOf(name), records.JSONL),
			items:  selected.scan(ctx, r, r, out, *level, ""),
		}
		if rediscopy.IsURL(name) {
			target, err := redis.connectAndLimitMemory(ctx, out, name, r.options.Timeout)
			if err != nil {
				return err
			}
			defer target.Close()
			useClusterClock(ctx, target, r, out)
			warnIfSameCluster(ctx, target, r, out)
			toRedis := redisExporter{out: out, target: target, dryRun: *dryRun, allowEvictions: *allowEvictions}
			if *keysFrom != "" {
				err = toRedis.runForListedKeys(ctx, r, *level, *keysFrom, selected.prefix)
			} else {
				warnIfDestinationHasKeys(ctx, out, "Redis", r.options.Timeout, func(ctx context.Context) (string, error) {
					return target.FindKey(ctx, selected.prefix)
				})
				err = toRedis.run(ctx, e.items)
			}
			if *dryRun && ranToEnd(err) {
				out.nextCommand = commandAfterDryRun(cmd, nil)
			}
			return err
		}
		warnOfIgnoredFlags(cmd, out, "for a file", flagNames(redis.flags)...)
		if e.format != records.JSONL {
			// The CSV header is written first, so find out now which columns it needs.
			silent := &output{stdout: io.Discard, stderr: io.Discard}
			e.contentColumns = hasCRDTs(selected.scan(ctx, r, r, silent, *level, ""))
			e.groupColumn = selected.selectsKeyGroups() || (selected.prefix == "" && hasGroups(ctx, r, silent, *level))
		}
		if name == "" || isStandardOutput(name) {
			return e.write(out.stdout)
		}
		write := e.write
		if strings.HasSuffix(name, ".gz") {
			write = e.writeCompressed
		}
		old, err := os.Stat(name)
		hadContent := err == nil && old.Size() > 0
		if err := replaceFile(name, write); err != nil {
			return fmt.Errorf("exporting to %q: %w", name, err)
		}
		if isAddress(name) && !strings.ContainsAny(name, `/\`) {
			out.notef("warning: this wrote a file named %q; to export to Redis, put redis:// before the address", name)
		}
		if e.keys == 0 && (selected.prefix != "" || selected.selectsKeyGroups()) {
			out.notef("warning: %q now holds no records, because there are no keys %v", name, selected)
		} else if e.keys == 0 && hadContent {
			out.notef("warning: %q was replaced, and now holds no records; if you expected keys, check --addr", name)
		}
		if selected.selectsKeyGroups() {
			e.printIfGrouped(out)
		}
		return out.printResult(jsonObject{"exported": e.keys}, fmt.Sprintf("%d exported", e.keys))
	})
}

func isStandardOutput(name string) bool { return name == "-" || name == os.Stdout.Name() }

type exporter struct {
	out    *output
	format records.Format
	items  iter.Seq2[kvstore.Item, error]
	keyCount
	// groupColumn is set if the CSV output has a column for groups.
	groupColumn bool
	// contentColumns is set if the CSV output has columns that describe counters, sets and maps.
	contentColumns bool
}

// hasCRDTs reports whether any item may be a counter, set or map. Errors are left for the caller's own scan to report.
func hasCRDTs(items iter.Seq2[kvstore.Item, error]) bool {
	for it, err := range items {
		if err != nil || crdt.Encoded(it.Value) {
			return true
		}
	}
	return false
}

// write exports all items to file. If the scan reports data loss, it still exports the remaining keys, and then
// marks the output as incomplete.
func (e *exporter) write(file io.Writer) (failed error) {
	w := records.NewWriterWithColumns(file, e.format, records.Columns{Group: e.groupColumn, Content: e.contentColumns})
	withSiblings := 0
	for it, err := range e.items {
		if err != nil {
			failed = err
			continue
		}
		values := unmergedSiblings(it)
		if values == nil {
			values = []kvstore.Item{it}
		} else {
			withSiblings++
		}
		for _, v := range slices.Backward(values) {
			if err := w.Write(itemToRecord(v)); err != nil {
				w.Abort()
				return err
			}
		}
		e.add(it.Key)
		e.out.printProgress("%d exported so far", e.keys)
	}
	if withSiblings > 0 {
		e.out.notef("%d keys have concurrent values; each value is a record, with the newest last", withSiblings)
	}
	if failed != nil {
		w.Abort()
		return failed
	}
	return w.Flush()
}

func (e *exporter) writeCompressed(file io.Writer) error {
	z := gzip.NewWriter(file)
	return cmp.Or(e.write(z), z.Close())
}

// replaceFile writes a temporary file, syncs it and renames it to name. A new file is accessible only to its owner.
// A replaced file keeps its permissions.
func replaceFile(name string, write func(io.Writer) error) error {
	old, err := os.Stat(name)
	if err == nil {
		// Opening the file also checks for write protection, which a rename would ignore.
		f, err := os.OpenFile(name, os.O_WRONLY, 0)
		if err != nil {
			return err
		}
		if !old.Mode().IsRegular() {
			// Write directly to a pipe or device.
			return cmp.Or(write(f), f.Close())
		}
		f.Close()
		if name, err = filepath.EvalSymlinks(name); err != nil {
			return err
		}
	}
	f, err := os.CreateTemp(filepath.Dir(name), ".kvctl-*.partial")
	if err != nil {
		return err
	}
	if err = write(f); err == nil && old != nil {
		err = f.Chmod(old.Mode().Perm())
	}
	if err = cmp.Or(err, f.Sync(), f.Close()); err == nil {
		err = os.Rename(f.Name(), name)
	}
	if err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}
	return vfs.OS.SyncDir(filepath.Dir(name))
}
