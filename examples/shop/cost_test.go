package main

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
)

// BenchmarkRequest measures the most that the shop asks of the store for a request: it renews a session and counts towards a
// rate limit. Three nodes run in this process, with real disks and TCP over loopback, and one caller waits for each answer.
func BenchmarkRequest(b *testing.B) {
	ctx := b.Context()
	var first *kvstore.DB
	for i := range 3 {
		o := &kvstore.Options{NodeID: "n" + strconv.Itoa(i), Listen: "127.0.0.1:0"}
		if first != nil {
			o.Seeds = []string{first.Addr()}
		}
		db, err := kvstore.Open(b.TempDir(), o)
		require.NoError(b, err)
		defer db.Close()
		require.NoError(b, db.Ready(ctx))
		for _, err := range db.Change(ctx, kvstore.Change{}) { // until the node has its share of the data
			require.NoError(b, err)
		}
		if first == nil {
			first = db
		}
	}
	status, err := first.Status(ctx)
	require.NoError(b, err)
	require.Zero(b, status.MissingReplicas)

	s := &shop{db: first}
	token, err := s.logIn(ctx, "ann")
	require.NoError(b, err)
	for b.Loop() {
		require.NoError(b, s.db.Touch(ctx, sessionKey("ann", token), sessionIdle))
		_, err := s.allow(ctx, "ann")
		require.NoError(b, err)
	}
}
