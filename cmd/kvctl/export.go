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
	"example.com/kvstore/lsm/vfs"
)

func exportCommand(out *output) *cobra.Command {
	cmd := &cobra.Command{
		Use: "export [FILE]", Args: argCountBetween(0, 1), Short: "Write all keys as JSON lines or CSV, to a file or standard output",
		Long: `Write all keys as JSON lines or CSV, to a file or standard output.

The file appears, or replaces an older one, only when it is whole. A name that
ends in .gz is compressed. Writes during the export may or may not be in it.`,
		Example: `  kvctl export all.jsonl
  kvctl export --prefix session/ --format csv`,
	}
	var format records.Format
	level := addLevelFlag(cmd)
	group := addNamedGroupFlag(cmd, "group", "only the keys of this `group`")
	cmd.Flags().Var(newParsedFlag(&format, "jsonl|csv|tsv", records.ParseFormat), "format", "the kind of file (default by its name, else jsonl)")
	prefix := cmd.Flags().String("prefix", "", "only keys that begin with this")
	return withCluster(cmd, func(ctx context.Context, r *remote, args []string) error {
		selected, err := group.scanPrefix(*prefix)
		if err != nil {
			return err
		}
		r.warnIfKeysHidden(ctx, out, selected, group)
		name := cmp.Or(args...)
		e := exporter{out: out, format: cmp.Or(format, records.FormatOf(name), records.JSONL), items: r.newRetrier(out).scan(ctx, r, *level, selected, "")}
		if e.format != records.JSONL && *prefix == "" { // the header comes before the first key
			e.groupColumn = group.given || hasGroups(ctx, r, *level)
		}
		if name == "" || name == "-" || name == os.Stdout.Name() {
			return e.write(out.stdout)
		}
		write := e.write
		if strings.HasSuffix(name, ".gz") {
			write = e.writeCompressed
		}
		if err := replaceFile(name, write); err != nil {
			return fmt.Errorf("exporting to %q: %w", name, err)
		}
		return out.printResult(jsonObject{"exported": e.keys}, fmt.Sprintf("%d exported", e.keys))
	})
}

type exporter struct {
	out    *output
	format records.Format
	items  iter.Seq2[kvstore.Item, error]
	keys   int
	// groupColumn says that CSV has a column for groups.
	groupColumn bool
}

// write goes on behind keys that are lost, so that a stream has all that is left.
func (e *exporter) write(file io.Writer) (failed error) {
	newWriter := records.NewWriter
	if e.groupColumn {
		newWriter = records.NewGroupWriter
	}
	w := newWriter(file, e.format)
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
		e.keys++
		e.out.progress("%d exported so far", e.keys)
	}
	if withSiblings > 0 {
		e.out.notef("%d keys have concurrent values; each is a record, the newest last", withSiblings)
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

// replaceFile writes under another name, and renames when all is durable. A new file is
// for its owner only; an older one passes on its permissions.
func replaceFile(name string, write func(io.Writer) error) error {
	old, err := os.Stat(name)
	if err == nil {
		// Opening also finds out whether it is protected, which a rename would not heed.
		f, err := os.OpenFile(name, os.O_WRONLY, 0)
		if err != nil {
			return err
		}
		if !old.Mode().IsRegular() { // a pipe or a device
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
