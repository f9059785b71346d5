package main

import (
	"bytes"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/cmd/kvctl/internal/records"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
)

// Earlier versions have stored keys of groups with text appended, which no write accepts any more.
func TestStoredAlteredGroupKeyIsExportedAndRestored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		disk := vfs.NewMem(1)
		bucket := new(kvtest.Bucket)
		open := func(dir string, o kvstore.Options) *kvstore.DB {
			o.FS = disk
			o.Partitions = 16
			db, err := kvstore.Open(dir, &o)
			require.NoError(t, err)
			t.Cleanup(func() { db.Close() })
			require.NoError(t, db.Ready(ctx))
			return db
		}
		db := open("/node", kvstore.Options{Archive: &kvstore.Archive{Bucket: bucket, Unencrypted: true}})
		whole := kvstore.Group("g").Key("a")
		altered := whole + ":x"
		version, err := db.Put(ctx, whole, []byte("whole"))
		require.NoError(t, err)
		require.NoError(t, probe.StoreLocally(db, altered, []byte("altered"), version.Clock().Max().Stamp))
		want := map[string]string{whole: "whole", altered: "altered"}

		for _, format := range []records.Format{records.JSONL, records.CSV} {
			var file bytes.Buffer
			e := exporter{out: quiet(), format: format, items: db.Scan(ctx), groupColumn: true}
			require.NoError(t, e.write(&file))
			r, err := records.NewReader(&file, records.Options{})
			require.NoError(t, err)
			exported := map[string]string{}
			for range e.keys {
				record, err := r.Read()
				require.NoError(t, err)
				exported[record.Key] = string(record.Value)
			}
			require.Equal(t, want, exported, format)
		}

		require.NoError(t, db.Backup(ctx, "/backup"))
		time.Sleep(time.Minute) // The archive catches up.
		require.NoError(t, db.Close())
		require.NoError(t, kvstore.Restore("/offline", []string{"/backup"}, &kvstore.RestoreOptions{FS: disk}))
		for dir, from := range map[string]*kvstore.RestoreFrom{
			"/offline":      nil,
			"/from-backup":  {Backups: []string{"/backup"}},
			"/from-archive": {Bucket: bucket},
		} {
			restored := map[string]string{}
			for it, err := range open(dir, kvstore.Options{RestoreFrom: from}).Scan(ctx) {
				require.NoError(t, err)
				restored[it.Key] = string(it.Value)
			}
			require.Equal(t, want, restored, dir)
		}
	})
}
