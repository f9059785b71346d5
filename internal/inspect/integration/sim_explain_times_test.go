//go:build system || invariants

package integration_test

import (
	"bytes"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/transport"
)

func TestSimExplainShowsDates(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		ctx, db := t.Context(), c.Node(0).DB()
		explain := func() string {
			e, err := c.Client(nil).Explain(ctx, "k")
			require.NoError(t, err)
			return e.String()
		}
		require.NotContains(t, explain(), "written")
		_, err := db.Put(ctx, "k", []byte("v"), kvstore.TTL(48*time.Hour), kvstore.All)
		require.NoError(t, err)
		require.Regexp(t, `(?s)(written 2000-01-01T[0-9:.]+Z, expiry 2000-01-03T[0-9:.]+Z.*){3}`, explain())
		require.NoError(t, db.Delete(ctx, "k", kvstore.All))
		require.Regexp(t, `(?s)(deleted 2000-01-01T[0-9:.]+Z\n.*){3}`, explain())
	})
}

func TestStartIsLogged(t *testing.T) {
	logOf := func(dir string, seeds ...string) string {
		var log bytes.Buffer
		db, err := kvstore.Open(dir, &kvstore.Options{NodeID: "a", Cluster: "shop", Listen: "127.0.0.1:0", Seeds: seeds,
			Transport: transport.NewNetwork(nil).Transport("a"), Logger: slog.New(slog.NewTextHandler(&log, nil))})
		require.NoError(t, err)
		require.NoError(t, db.Close())
		return log.String()
	}
	onDisk := logOf(t.TempDir(), "127.0.0.1:1")
	require.Regexp(t, `the node has started" node=a dir=\S+ addr=\S+ cluster=shop version=\S+`, onDisk)
	require.NotContains(t, onDisk, "in memory")
	require.NotContains(t, logOf(""), "in memory")
	require.Regexp(t, `WARN.*keeps its data in memory`, logOf("", "127.0.0.1:1"))
}
