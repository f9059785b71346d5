package launch

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
)

// Open opens a node and closes it when the test ends.
func Open(t testing.TB, dir string, o *kvstore.Options) *kvstore.DB {
	t.Helper()
	db, err := kvstore.Open(dir, o)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	return db
}

// AwaitReady waits until all the nodes are ready.
func AwaitReady(t testing.TB, dbs ...*kvstore.DB) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	for _, db := range dbs {
		require.NoError(t, db.Ready(ctx))
	}
}

// OpenThreeNodes opens three nodes on loopback sockets and real disks.
func OpenThreeNodes(t testing.TB, configure func(*kvstore.Options)) []*kvstore.DB {
	t.Helper()
	var dbs []*kvstore.DB
	var seeds []string
	for i := range 3 {
		o := &kvstore.Options{NodeID: fmt.Sprint("n", i), Listen: "127.0.0.1:0", Seeds: seeds, GossipInterval: 50 * time.Millisecond,
			MaxRequest: time.Minute} // generous, because other tests may keep the disk busy
		if configure != nil {
			configure(o)
		}
		db := Open(t, t.TempDir(), o)
		if i == 0 {
			seeds = []string{db.Addr()}
		}
		dbs = append(dbs, db)
	}
	AwaitReady(t, dbs...)
	return dbs
}

// FirstMemberAddr returns the address of the first member in db's status.
func FirstMemberAddr(t *testing.T, db *kvstore.DB) string {
	s, err := db.Status(t.Context())
	require.NoError(t, err)
	return s.Members[0].Addr
}
