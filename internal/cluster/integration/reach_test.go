//go:build system || invariants

package integration_test

import (
	"context"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/launch"
)

// waitFor waits until a node that is not ready gives a reason with this text.
func waitFor(t *testing.T, db *kvstore.DB, says string) {
	t.Helper()
	var err error
	defer func() {
		if t.Failed() {
			t.Log(err)
		}
	}()
	require.Eventually(t, func() bool {
		soon, cancel := context.WithTimeout(ctx, time.Millisecond)
		defer cancel()
		err = db.Ready(soon)
		require.ErrorIs(t, err, kvstore.ErrNotReady)
		return strings.Contains(err.Error(), says)
	}, 30*time.Second, 20*time.Millisecond)
}

// TestUnreachable: a node that the others cannot reach at the address it tells is not let in,
// and learns why; the cluster goes on without it. Started again with an address that works it
// joins. A member that starts again at an address that does not learns why, too.
func TestUnreachable(t *testing.T) {
	effort.SkipInQuickRun(t)
	t.Parallel() // it waits
	first := launch.Open(t, "", &kvstore.Options{NodeID: "first", Listen: "127.0.0.1:0", GossipInterval: 100 * time.Millisecond})
	launch.AwaitReady(t, first)
	seeds := []string{"127.0.0.1:" + portOf(t, first)}
	other, err := net.Listen("tcp", "127.0.0.1:0") // a program that is no node
	require.NoError(t, err)
	go func() {
		for {
			c, err := other.Accept()
			if err != nil {
				return
			}
			_, _ = c.Write([]byte("220 mail.test ready\r\n"))
			c.Close()
		}
	}()
	free, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	nobody := free.Addr().String()
	require.NoError(t, free.Close())

	dir := t.TempDir()
	start := func(advertise string) *kvstore.DB {
		db, err := kvstore.Open(dir, &kvstore.Options{NodeID: "second", Listen: "127.0.0.1:0", Advertise: advertise, Seeds: seeds, GossipInterval: 100 * time.Millisecond})
		require.NoError(t, err)
		return db
	}
	for says, advertise := range map[string]string{
		"connection refused":           nobody,
		"is not a kvstore node":        other.Addr().String(),
		"advertises as its own":        seeds[0],
		"set Options.Advertise to one": nobody,
	} {
		db := start(advertise)
		waitFor(t, db, says)
		s, err := first.Status(ctx)
		require.NoError(t, err)
		require.Len(t, s.Members, 1)
		require.NoError(t, db.Close())
	}
	require.NoError(t, other.Close())

	db := start("127.0.0.1:0") // the port listened on
	launch.AwaitReady(t, db)
	_, err = first.Put(ctx, "k", []byte("v"))
	require.NoError(t, err)
	require.NoError(t, db.Close())

	db = start(nobody)
	waitFor(t, db, "set Options.Advertise to one")
	require.NoError(t, db.Close())
	db = start("")
	launch.AwaitReady(t, db)
	require.NoError(t, db.Close())
}
