package kvstore

import (
	"context"
	"net"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestVariablesAreCheckedAgainstTheFinalOptions(t *testing.T) {
	t.Setenv("KVSTORE_ADMIN_TOKEN", "secret")
	t.Setenv("KVSTORE_CLUSTER_KEY", "")
	var o Options
	_, err := o.FromEnv()
	require.NoError(t, err)
	require.Len(t, o.variableWarnings(), 1, "no node can join one that does not listen")
	o.Listen = "127.0.0.1:0"
	require.Len(t, o.variableWarnings(), 2)
	o.ClusterKey = []byte("a key that the program has fetched")
	require.Empty(t, o.variableWarnings())
}

func TestFromEnvRestoresBackups(t *testing.T) {
	backup := filepath.Join(t.TempDir(), "backup")
	o := Options{Partitions: 4, MemoryBytes: 8 << 20}
	old, err := Open(t.TempDir(), &o)
	require.NoError(t, err)
	defer old.Close()
	_, err = old.Put(t.Context(), "key", []byte("value"))
	require.NoError(t, err)
	require.NoError(t, old.Backup(t.Context(), backup))

	t.Setenv("KVSTORE_RESTORE_FROM", "file://"+filepath.ToSlash(backup))
	_, err = o.FromEnv()
	require.NoError(t, err)
	db, err := Open(t.TempDir(), &o)
	require.NoError(t, err)
	defer db.Close()
	require.NoError(t, db.Ready(t.Context()))
	_, err = db.Get(t.Context(), "key")
	require.NoError(t, err)
}

// This test follows "From one node to three" in docs/operations.md.
func TestOneOwnerBecomesThree(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	root := t.TempDir()
	open := func(id string) *DB {
		o := Options{NodeID: id, Partitions: 4, MemoryBytes: 8 << 20, GossipInterval: 50 * time.Millisecond}
		_, err := o.FromEnv()
		require.NoError(t, err)
		db, err := Open(filepath.Join(root, id), &o)
		require.NoError(t, err)
		t.Cleanup(func() { db.Close() })
		require.NoError(t, db.Ready(ctx))
		return db
	}
	t.Setenv("KVSTORE_OWNERS", "3")
	t.Setenv("KVSTORE_PERSISTENT", "true")
	db := open("n1")
	_, err := db.Put(ctx, "key", []byte("value"))
	require.NoError(t, err)
	require.NoError(t, db.Close())

	free, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	require.NoError(t, free.Close())
	t.Setenv("KVSTORE_LISTEN", free.Addr().String())
	t.Setenv("KVSTORE_SEEDS", free.Addr().String())
	t.Setenv("KVSTORE_CLUSTER_KEY", "0123456789abcdef")
	open("n1")
	t.Setenv("KVSTORE_LISTEN", "127.0.0.1:0")
	open("n2")
	db = open("n3")
	require.Eventually(t, func() bool {
		s, err := db.Status(ctx)
		return err == nil && len(s.Members) == 3 && s.Change == nil && s.MissingReplicas == 0 &&
			!slices.ContainsFunc(s.Members, func(m MemberStatus) bool { return m.Standby })
	}, time.Minute, 50*time.Millisecond)
	_, err = db.Get(ctx, "key")
	require.NoError(t, err)
}

func TestNoGrantHasTheSecondClusterKeyAsItsToken(t *testing.T) {
	const second = "the next key of the cluster"
	_, err := Open("", &Options{Listen: "127.0.0.1:0", ClusterKey: []byte("the key of the cluster"), SecondClusterKey: []byte(second),
		Grants: []Grant{{Name: "shop", Tokens: []string{second}}}})
	require.ErrorIs(t, err, ErrInvalid)
	require.ErrorContains(t, err, "token")
}
