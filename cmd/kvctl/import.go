package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/text/encoding/htmlindex"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/cmd/kvctl/internal/records"
)

const (
	batchRecords = 2048
	batchBytes   = 1 << 20
)

func importCommand(out *output) *cobra.Command {
	cmd := &cobra.Command{
		Use: "import [FILE]", Args: argCountBetween(0, 1), Short: "Store the records of JSON lines or CSV, from a file or standard input",
		Long: `Store the records of JSON lines or CSV, from a file or standard input.

Fields or columns are key, value, and optionally expires or ttl. The last record
of a key wins. Lines that cannot be used are reported, the others are stored,
and the exit code is then 11. Other fields and columns are left out with a
warning, unless --strict refuses them.`,
		Example: `  kvctl import all.jsonl
  kvctl import users.csv --key-field id --value-field name`,
	}
	var o records.Options
	level := addLevelFlag(cmd)
	ttl := addTTLFlag(cmd, "the TTL of records that have no expiry")
	f := cmd.Flags()
	f.Var(newParsedFlag(&o.Format, "jsonl|csv|tsv", records.ParseFormat), "format", "the kind of file (default by its name or content)")
	f.StringVar(&o.KeyField, "key-field", "", "the `name` of the key's field or column, or the column's number")
	f.StringVar(&o.ValueField, "value-field", "", "the `name` or number for the value; . is the whole JSON object")
	f.BoolVar(&o.Header, "header", false, "the CSV has a row of names")
	f.BoolVar(&o.NoHeader, "no-header", false, "all rows of the CSV are data")
	f.Var(newParsedFlag(&o.Delimiter, "character", parseDelimiter), "delimiter",
		"what separates cells (default detected: comma, semicolon, tab or bar)")
	f.Var(newParsedFlag(&o.Charset, "name", htmlindex.Get), "charset", "such as windows-1252 (default detected: UTF-8 or UTF-16)")
	f.BoolVar(&o.Strict, "strict", false, "refuse, and not only warn of, what would be left out or may be cut off")
	dryRun := f.Bool("dry-run", false, "print the records that would be stored as JSON lines, and store nothing")
	cmd.MarkFlagsMutuallyExclusive("header", "no-header")
	withCluster(cmd, func(ctx context.Context, r *remote, args []string) error {
		im := importer{kv: r, out: out, level: *level, ttl: *ttl, retrier: r.newRetrier(out)}
		im.tokenIsValid = func(ctx context.Context) bool {
			_, err := r.Status(ctx)
			return !isDenied(err)
		}
		status, err := r.Status(ctx)
		for im.retrier.waitToRetry(ctx, err) {
			status, err = r.Status(ctx)
		}
		if err == nil {
			im.keepsSiblings = status.KeepsSiblings
			err = im.readBatches(ctx, cmp.Or(args...), o, im.storeBatch)
		}
		return cmp.Or(err, out.printResult(im.summary()))
	})
	connected := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if im := (importer{out: out, ttl: *ttl, dryRun: *dryRun}); im.dryRun {
			err := im.readBatches(cmd.Context(), cmp.Or(args...), o, im.printBatch)
			if err == nil || exitCode(err) == exitRefused {
				out.printToStderr(im.summary())
				out.notef("a dry run asks no node, so an import may also refuse keys and values that are too large for it")
			}
			return err
		}
		return connected(cmd, args)
	}
	return cmd
}

func parseDelimiter(s string) (byte, error) {
	if s == "tab" || s == `\t` {
		return '\t', nil
	}
	if len(s) != 1 || s == `"` || s == "\n" || s == "\r" {
		return 0, errors.New("use one ASCII character, or tab")
	}
	return s[0], nil
}

// An importer writes a file's records to the cluster. It stores one batch at a time, so that records take effect in
// the file's order.
type importer struct {
	kv      kvstore.KV
	out     *output
	level   kvstore.Consistency
	ttl     time.Duration
	retrier retrier
	dryRun  bool
	// keepsSiblings is set if the cluster keeps concurrent values. A put then adds a sibling unless it names the
	// version that it replaces.
	keepsSiblings bool
	// tokenIsValid reports whether the cluster still accepts the client's token.
	tokenIsValid func(context.Context) bool
	// denied is set if the client's grant forbade some of the keys.
	denied bool

	imported, expired, refused int
	// skippedLines counts the lines of malformed records, excluding the first line of each.
	skippedLines int
	// firstUnconfirmedLine is the line of the first write with an unknown outcome, or 0. A hung node may still
	// apply that write later.
	firstUnconfirmedLine int
}

// readBatches reads the named file and passes its records to handle in batches.
func (im *importer) readBatches(
	ctx context.Context, name string, o records.Options, handle func(context.Context, []records.Record) error,
) error {
	file, err := openInput(ctx, name)
	if err != nil {
		return err
	}
	defer file.Close()
	o.Format = cmp.Or(o.Format, records.FormatOf(name))
	o.Note = func(note string) { im.out.notef("%s", note) }
	r, err := records.NewReader(file, o)
	if err != nil {
		return usagef("%v", err)
	}
	var batch []records.Record
	for size := 0; ; {
		rec, err := r.Read()
		if refusal, ok := errors.AsType[*records.Refusal](err); ok {
			im.reportRefusal(refusal)
			continue
		}
		n := len(rec.Key) + len(rec.Value)
		if len(batch) > 0 && (err != nil || len(batch) == batchRecords || size+n > batchBytes) {
			if err := handle(ctx, batch); err != nil {
				return fmt.Errorf("stopped, with the lines before %d done; import the file again: %w", batch[0].Line, err)
			}
			batch = nil
			size = 0
		}
		switch {
		case err == io.EOF && im.firstUnconfirmedLine > 0:
			return exitf(exitUnknown, "the file was imported, but from line %d on some writes went unconfirmed and were sent again; "+
				"a node that hung may yet store those over newer values, so import the file again when all members answer",
				im.firstUnconfirmedLine)
		case err == io.EOF && im.denied:
			return fmt.Errorf("%v: %w", im.refusedError(), client.ErrDenied)
		case err == io.EOF && im.refused > 0:
			return im.refusedError()
		case err == io.EOF:
			return nil
		case err != nil:
			return fmt.Errorf("the file was not read to its end: %w", err)
		}
		batch = append(batch, rec)
		size += n
	}
}

func (im *importer) summary() (jsonObject, string) {
	imported := "imported"
	if im.dryRun {
		imported = "would be imported"
	}
	text := fmt.Sprintf("%d %s, %d expired, %d refused", im.imported, imported, im.expired, im.refused)
	if im.skippedLines > 0 {
		text += fmt.Sprintf(", %d more lines left out", im.skippedLines)
	}
	return jsonObject{"imported": im.imported, "expired": im.expired, "refused": im.refused, "lines_left_out": im.skippedLines}, text
}

func (im *importer) refusedError() error {
	were := "were"
	rest := "all others were taken"
	if im.skippedLines > 0 {
		rest = fmt.Sprintf("they run on over %d more lines, which are left out and may be good records: "+
			"look for a stray or missing quote where each begins, mend it, and import the file again", im.skippedLines)
	}
	switch {
	case im.dryRun && im.skippedLines > 0:
		were = "would be"
		rest = rest + "; nothing was stored"
	case im.dryRun:
		were = "would be"
		rest = "nothing was stored"
	}
	return exitf(exitRefused, "the records named above %s refused; %s", were, rest)
}

func (im *importer) reportRefusal(r *records.Refusal) {
	im.refused++
	im.skippedLines += r.MoreLines
	im.out.printToStderr(r, r.Error())
}

func (im *importer) printBatch(_ context.Context, batch []records.Record) error {
	w := records.NewWriter(im.out.stdout, records.JSONL)
	for _, r := range batch {
		if !r.Expires.IsZero() && !r.Expires.After(time.Now()) {
			im.expired++
			continue
		}
		im.imported++
		r.TTL = cmp.Or(r.TTL, im.ttl)
		if r.TTL != 0 && r.Expires.IsZero() {
			r.Expires = time.Now().Add(r.TTL)
		}
		if err := w.Write(r); err != nil {
			return err
		}
	}
	return w.Flush()
}

func (im *importer) storeBatch(ctx context.Context, batch []records.Record) (err error) {
	im.out.printProgress("%d imported so far", im.imported)
	for {
		batch, err = im.tryBatch(ctx, batch)
		if !im.retrier.waitToRetry(ctx, err) {
			return wrapWriteError(err)
		}
	}
}

// tryBatch makes one attempt to write a batch, and returns the records to retry and the first error. After a record
// fails, all later records for its key are retried too, so that the file's last value still wins.
func (im *importer) tryBatch(ctx context.Context, batch []records.Record) (retry []records.Record, cause error) {
	var live []records.Record
	for _, r := range batch {
		r.TTL = cmp.Or(r.TTL, im.ttl)
		if !r.Expires.IsZero() {
			r.TTL = time.Until(r.Expires).Round(time.Millisecond)
			if r.TTL <= 0 {
				im.expired++
				continue
			}
		}
		live = append(live, r)
	}
	failed := map[string]bool{}
	errs := im.putPermittedRecords(ctx, live)
	revoked := slices.ContainsFunc(errs, isDenied) && !im.tokenIsValid(ctx)
	for i, err := range errs {
		r := live[i]
		if kvstore.OutcomeOf(err) == kvstore.Unknown {
			im.firstUnconfirmedLine = cmp.Or(im.firstUnconfirmedLine, r.Line)
		}
		switch {
		case errors.Is(err, kvstore.ErrKeyTooLarge), errors.Is(err, kvstore.ErrValueTooLarge), errors.Is(err, kvstore.ErrTooManySiblings):
			im.reportRefusal(&records.Refusal{Line: r.Line, Reason: err.Error()})
		case isDenied(err) && !revoked:
			im.denied = true
			im.reportRefusal(&records.Refusal{Line: r.Line, Reason: err.Error()})
		case err != nil || failed[r.Key]:
			retry = append(retry, r)
			cause = cmp.Or(cause, err)
			failed[r.Key] = true
		default:
			im.imported++
		}
	}
	return retry, cause
}

// putBatch writes the records and returns one error per record.
func (im *importer) putBatch(ctx context.Context, batch []records.Record) []error {
	writes := make([]importWrite, len(batch))
	if im.keepsSiblings {
		im.findDuplicateValues(ctx, batch, writes)
	}
	var b kvstore.Batch
	var sent []int
	for i, r := range batch {
		switch w := &writes[i]; {
		case w.err != nil, w.repeated:
		case len(batch) == 1:
			// Use Put, because a single record may exceed the size limit of a Batch.
			_, w.err = im.kv.Put(ctx, r.Key, []byte(r.Value), im.level, ttlOption(r.TTL), w.replaces)
		default:
			b.Put(r.Key, []byte(r.Value), ttlOption(r.TTL), w.replaces)
			sent = append(sent, i)
		}
	}
	if len(sent) > 0 {
		for j, err := range splitBatchError(len(sent), im.kv.Apply(ctx, &b, im.level)) {
			writes[sent[j]].err = err
		}
	}
	errs := make([]error, len(batch))
	for i := range writes {
		errs[i] = writes[i].err
	}
	return errs
}

// splitBatchError returns one error for each of the n keys of a batch call.
func splitBatchError(n int, err error) []error {
	some, ok := errors.AsType[*kvstore.BatchError](err)
	if !ok {
		return slices.Repeat([]error{err}, n)
	}
	errs := make([]error, n)
	for _, f := range some.Failed {
		errs[f.Index] = f.Err
	}
	return errs
}

func isDenied(err error) bool { return errors.Is(err, client.ErrDenied) }

// putPermittedRecords is like putBatch, but returns ErrDenied only for records whose own keys are forbidden. A node
// rejects a whole request for one forbidden key, so denied records are retried in halves.
func (im *importer) putPermittedRecords(ctx context.Context, batch []records.Record) []error {
	errs := im.putBatch(ctx, batch)
	var denied []int
	for i, err := range errs {
		if isDenied(err) {
			denied = append(denied, i)
		}
	}
	if len(denied) == 0 || len(batch) == 1 {
		return errs
	}
	for _, half := range [][]int{denied[:len(denied)/2], denied[len(denied)/2:]} {
		var part []records.Record
		for _, i := range half {
			part = append(part, batch[i])
		}
		for j, err := range im.putPermittedRecords(ctx, part) {
			errs[half[j]] = err
		}
	}
	return errs
}

// duplicateCheckBatchSize is the number of keys that findDuplicateValues reads at once. It is small because the
// stored values may be far larger than the imported values.
const duplicateCheckBatchSize = 64

// An importWrite holds the write options and the result for one record.
type importWrite struct {
	// replaces, if not nil, makes the write replace an equal stored value.
	replaces kvstore.PutOption
	// repeated is set if a later record in the batch has the same key and value.
	repeated bool
	err      error
}

// findDuplicateValues makes each record replace an equal value that its key already has. In a cluster that keeps
// siblings, a retry or a second import would otherwise create identical siblings.
func (im *importer) findDuplicateValues(ctx context.Context, batch []records.Record, writes []importWrite) {
	later := map[[2]string]bool{}
	for i, r := range slices.Backward(batch) {
		pair := [2]string{r.Key, r.Value}
		writes[i].repeated = later[pair]
		later[pair] = true
	}
	for part := range slices.Chunk(batch, duplicateCheckBatchSize) {
		keys := make([]string, len(part))
		for i, r := range part {
			keys[i] = r.Key
		}
		items, err := im.kv.GetMany(ctx, keys, im.level)
		for i, err := range splitBatchError(len(part), err) {
			writes[i].err = err
			if err == nil {
				writes[i].replaces = replaceDuplicateOption(items[i], part[i].Value)
			}
		}
		writes = writes[len(part):]
	}
}

// replaceDuplicateOption returns a put option that replaces the item's value or sibling equal to value, or nil if
// none is equal.
func replaceDuplicateOption(it kvstore.Item, value string) kvstore.PutOption {
	values := it.Siblings()
	if values == nil && it.Found() {
		values = []kvstore.Item{it}
	}
	duplicates := slices.DeleteFunc(slices.Clone(values), func(v kvstore.Item) bool { return string(v.Value) != value })
	switch len(duplicates) {
	case 0:
		return nil
	case len(values):
		return kvstore.Replaces(it.Version)
	}
	return kvstore.Replaces(duplicates[0].Version)
}
