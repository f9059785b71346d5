package main

import (
	"context"
	"errors"
	"io"
	"iter"
	"strings"

	"github.com/spf13/cobra"

	"example.com/kvstore"
	"example.com/kvstore/cmd/kvctl/internal/records"
)

// listedKeysPerRead is small because the sizes of the values are unknown.
const listedKeysPerRead = 64

// addKeysFromFlag adds --keys-from to a command that already has --verify.
func addKeysFromFlag(cmd *cobra.Command) *string {
	name := new(string)
	cmd.Flags().Var(fileNameFlag(name), "keys-from", "copy only the keys in this file of JSON lines, as written by --differences")
	cmd.MarkFlagsMutuallyExclusive("keys-from", "verify")
	return name
}

// A keyList reads the file of --keys-from.
type keyList struct {
	io.Closer
	reader *records.Reader
	prefix string
	// listed counts the selected keys and the invalid lines that have been read.
	listed int
}

// openKeyList opens a list, and selects its keys that begin with prefix. The caller must close it.
func openKeyList(ctx context.Context, name, prefix string) (*keyList, error) {
	file, err := openInput(ctx, name)
	if err != nil {
		return nil, err
	}
	// Taking the whole object as the value accepts any fields beside the key.
	reader, err := records.NewReader(file, records.Options{Format: records.JSONL, ValueField: "."})
	if err != nil {
		file.Close()
		return nil, usagef("--keys-from: %v", err)
	}
	return &keyList{Closer: file, reader: reader, prefix: prefix}, nil
}

// keys iterates over the keys. It yields a *records.Refusal for an invalid line, and ends after any other error.
func (l *keyList) keys(yield func(string, error) bool) {
	for record, err := range l.reader.All() {
		if err == nil && !strings.HasPrefix(record.Key, l.prefix) {
			continue
		}
		if refusal, ok := errors.AsType[*records.Refusal](err); ok {
			refusal.Reason = withoutFileFlags(refusal.Reason)
		}
		l.listed++
		if !yield(record.Key, err) {
			return
		}
	}
}

// withoutFileFlags replaces advice about the flags for importing a file, such as --key-field, which do not apply to a list.
func withoutFileFlags(reason string) string {
	cause, advice, _ := strings.Cut(reason, "; ")
	if !strings.Contains(advice, " --") {
		return reason
	}
	return cause + `; save the list in UTF-8, with lines such as {"key":"a"}`
}

// items iterates over the listed keys that the cluster has, and passes invalid lines to refuse.
func (l *keyList) items(
	ctx context.Context, r *remote, out *output, level kvstore.Consistency, refuse func(*records.Refusal),
) iter.Seq2[kvstore.Item, error] {
	return func(yield func(kvstore.Item, error) bool) {
		var batch []string
		flush := func() bool {
			items, err := getItems(ctx, r, out, level, batch)
			if err != nil {
				yield(kvstore.Item{}, err)
				return false
			}
			batch = batch[:0]
			for _, it := range items {
				if it.Found() && !yield(it, nil) {
					return false
				}
			}
			return true
		}
		for key, err := range l.keys {
			if refusal, ok := errors.AsType[*records.Refusal](err); ok {
				refuse(refusal)
				continue
			}
			if err != nil {
				yield(kvstore.Item{}, err)
				return
			}
			batch = append(batch, key)
			if len(batch) == listedKeysPerRead && !flush() {
				return
			}
		}
		flush()
	}
}

// noteMissingKeys reports the listed keys that the source lacks, given how many keys the copy has handled.
func (l *keyList) noteMissingKeys(out *output, source string, handled int) {
	if missing := l.listed - handled; missing > 0 {
		out.notef("%s lacks %s of the list; a copy deletes nothing, so delete such keys at the destination yourself",
			source, countOf(missing, "key"))
	}
}

// getItems returns one item for each key, and retries transient failures. A key that the cluster cannot hold is not
// found.
func getItems(ctx context.Context, r *remote, out *output, level kvstore.Consistency, keys []string) ([]kvstore.Item, error) {
	retrier := r.newRetrier(out)
	for {
		items, err := tryGetItems(ctx, r, level, keys)
		if !retrier.waitToRetry(ctx, err) {
			return items, err
		}
	}
}

func tryGetItems(ctx context.Context, r *remote, level kvstore.Consistency, keys []string) ([]kvstore.Item, error) {
	found, err := r.GetMany(ctx, keys, level)
	items := make([]kvstore.Item, len(keys))
	for i, err := range splitBatchError(len(keys), err) {
		switch {
		case keys[i] == "", errors.Is(err, kvstore.ErrKeyTooLarge):
		case err != nil:
			return nil, err
		default:
			items[i] = found[i]
		}
		items[i].Key = keys[i]
	}
	return items, nil
}
