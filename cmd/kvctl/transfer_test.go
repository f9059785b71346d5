package main

import (
	"context"
	"errors"
	"io"
	"iter"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/cmd/kvctl/internal/records"
)

func quiet() *output { return &output{stdout: io.Discard, stderr: io.Discard} }

func inMemory(t *testing.T, conflicts kvstore.Resolver) *kvstore.DB {
	db, err := kvstore.Open("", &kvstore.Options{Conflicts: conflicts, Partitions: 16})
	require.NoError(t, err)
	t.Cleanup(func() { db.Close() })
	return db
}

func TestExportThenImport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, from := t.Context(), inMemory(t, kvstore.KeepSiblings)
		var b kvstore.Batch
		b.Put("\xff\x00", []byte("=\r\n\xfe"), kvstore.TTL(time.Hour))
		b.Put("empty", nil)
		b.Put("siblings", []byte("older"))
		b.Put("siblings", []byte("newer"))
		require.NoError(t, errors.Join(from.Apply(ctx, &b), from.Counter("counter").Add(ctx, 5),
			from.Set("set").Add(ctx, "\xff"), from.Map("map").Register("r").Put(ctx, []byte("v"))))

		for name, conflicts := range map[string]kvstore.Resolver{"a.jsonl": kvstore.KeepSiblings, "a.csv": kvstore.LastWriterWins} {
			file, to := filepath.Join(t.TempDir(), name), inMemory(t, conflicts)
			e := exporter{out: quiet(), format: records.FormatOf(file), items: from.Scan(ctx)}
			require.NoError(t, replaceFile(file, e.writeCompressed))
			im := importer{kv: to, out: quiet()}
			require.NoError(t, im.readBatches(ctx, file, records.Options{}, im.storeBatch))
			require.Equal(t, 7, im.imported)
			for want := range from.Scan(ctx) {
				got, err := to.Get(ctx, want.Key)
				require.NoError(t, err)
				require.Equal(t, want.Value, got.Value)
				require.WithinDuration(t, want.Expires, got.Expires, time.Second)
				if name == "a.jsonl" {
					require.Len(t, got.Siblings(), len(want.Siblings()))
				}
			}

			// A second import counts nothing twice, and what was imported can be changed.
			require.NoError(t, im.readBatches(ctx, file, records.Options{}, im.storeBatch))
			require.NoError(t, errors.Join(to.Counter("counter").Add(ctx, 1), to.Set("set").Remove(ctx, "\xff")))
			_, err := to.Get(ctx, "set")
			require.ErrorIs(t, err, kvstore.ErrNotFound, "removing the last element deletes the key")
			for key, want := range map[string]string{"counter": "6", "map": `{"register:r":["v"]}`} {
				it, _ := to.Get(ctx, key)
				require.Equal(t, want, displayValue(it))
			}
		}
	})
}

func TestImportingAgainAddsNoSiblings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, db := t.Context(), inMemory(t, kvstore.KeepSiblings)
		_, err := db.Put(ctx, "two", []byte("before"))
		require.NoError(t, err)
		im := importer{kv: db, out: quiet(), keepsSiblings: true}
		batch := []records.Record{{Key: "one", Value: "a"}, {Key: "two", Value: "b"}, {Key: "one", Value: "a", TTL: time.Hour}, {Key: "two", Value: "c"}}
		for range 3 {
			time.Sleep(time.Minute)
			require.NoError(t, errors.Join(im.storeBatch(ctx, batch), im.storeBatch(ctx, batch[3:])))
			items, err := db.GetMany(ctx, []string{"one", "two"})
			require.NoError(t, err)
			require.False(t, items[0].Conflicted())
			require.WithinDuration(t, time.Now().Add(time.Hour), items[0].Expires, time.Second)
			var values []string
			for _, s := range items[1].Siblings() {
				values = append(values, string(s.Value))
			}
			require.Equal(t, []string{"c", "b", "before"}, values)
		}
		require.Equal(t, 15, im.imported)
	})
}

func TestFailedExportDoesNotLookWhole(t *testing.T) {
	for _, format := range []records.Format{records.JSONL, records.CSV} {
		e := exporter{out: quiet(), format: format, items: func(yield func(kvstore.Item, error) bool) {
			_ = yield(kvstore.NewItem("a", nil), nil) && yield(kvstore.Item{}, kvstore.ErrUnavailable)
		}}
		file := filepath.Join(t.TempDir(), "export")
		require.NoError(t, os.WriteFile(file, []byte("older"), 0o600))
		require.ErrorIs(t, replaceFile(file, e.write), kvstore.ErrUnavailable)
		text, _ := os.ReadFile(file)
		require.Equal(t, "older", string(text))
		left, _ := os.ReadDir(filepath.Dir(file))
		require.Len(t, left, 1)

		var stream strings.Builder
		require.Error(t, e.write(&stream))
		require.NoError(t, os.WriteFile(file, []byte(stream.String()), 0o600))
		var said strings.Builder
		im := importer{out: &output{stdout: io.Discard, stderr: &said}}
		require.Equal(t, exitRefused, exitCode(im.readBatches(t.Context(), file, records.Options{}, im.printBatch)))
		require.Contains(t, said.String(), "export again")
	}
}

// A flakyKV reports the first write of some batches as timed out, and every scan after one item.
type flakyKV struct {
	kvstore.KV
	failures int
}

func (f *flakyKV) Apply(ctx context.Context, b *kvstore.Batch, opts ...kvstore.BatchOption) error {
	err := f.KV.Apply(ctx, b, opts...)
	if f.failures--; f.failures >= 0 {
		return &kvstore.BatchError{Of: b.Len(), Failed: []kvstore.KeyError{{Err: kvstore.ErrTimeout}}}
	}
	return err
}

func (f *flakyKV) Scan(ctx context.Context, opts ...kvstore.ScanOption) iter.Seq2[kvstore.Item, error] {
	return func(yield func(kvstore.Item, error) bool) {
		f.KV.Scan(ctx, opts...)(func(it kvstore.Item, err error) bool {
			_ = yield(it, err) && yield(kvstore.Item{}, kvstore.ErrTimeout)
			return false
		})
	}
}

// TestImportTellsOfWritesThatMayComeLate: a node that hung may yet store the first record over the last.
func TestImportTellsOfWritesThatMayComeLate(t *testing.T) {
	file := filepath.Join(t.TempDir(), "a.csv")
	require.NoError(t, os.WriteFile(file, []byte("a,first\na,last\n"), 0o600))
	synctest.Test(t, func(t *testing.T) {
		kv := &flakyKV{inMemory(t, kvstore.LastWriterWins), 1}
		im := importer{kv: kv, out: quiet(), retrier: retrier{out: quiet(), timeout: time.Second}}
		err := im.readBatches(t.Context(), file, records.Options{}, im.storeBatch)
		require.ErrorContains(t, err, "line 1")
		require.Equal(t, exitUnknown, exitCode(err))
		require.Equal(t, 2, im.imported)
	})
}

func TestImportRefusesOnlyAnAlteredGroupKey(t *testing.T) {
	im := importer{kv: inMemory(t, kvstore.LastWriterWins), out: quiet(), retrier: retrier{out: quiet(), timeout: time.Second}}
	source := func(yield func(records.Record, error) bool) {
		for i, key := range []string{"a", kvstore.Group("g").Key("a") + "x", "b"} {
			if !yield(records.Record{Line: i + 1, Key: key}, nil) {
				return
			}
		}
	}
	require.Equal(t, exitRefused, exitCode(im.handleBatches(t.Context(), source, im.storeBatch)))
	require.Equal(t, 2, im.imported)
	require.Equal(t, 1, im.refused)
}

func TestRetriesLoseAndReorderNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		kv := &flakyKV{inMemory(t, kvstore.LastWriterWins), 2}
		im := importer{kv: kv, out: quiet(), retrier: retrier{out: quiet(), timeout: time.Second}}
		batch := []records.Record{{Key: "a", Value: "first"}, {Key: "b"}, {Key: "a", Value: "last"}}
		require.NoError(t, im.storeBatch(t.Context(), batch))
		it, _ := kv.Get(t.Context(), "a")
		require.Equal(t, "last", string(it.Value))
		require.Equal(t, 3, im.imported)

		e := exporter{out: quiet(), items: im.retrier.scan(t.Context(), kv, kvstore.Default, "", "")}
		require.NoError(t, e.write(io.Discard))
		require.Equal(t, 2, e.keys)

		kv.failures = 100
		require.Equal(t, exitUnknown, exitCode(im.storeBatch(t.Context(), batch)))
	})
}
