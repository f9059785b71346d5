package client_test

import (
	"context"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/transport"
)

// These tests are about nodes that have neither a cluster key nor TLS.

var allKeysGrants = []kvstore.Grant{{Name: "app", Tokens: []string{"data"}, Read: []string{""}, Write: []string{""}}}

// credentialOptions lists the ways to make a node require the token "data".
var credentialOptions = map[string]kvstore.Options{
	"token":            {ClientToken: "data"},
	"grants":           {Grants: allKeysGrants},
	"custom transport": {ClientToken: "data", Transport: transport.TCP()},
}

// requireAdmitsOnlyClients checks that db refuses a node, and serves a client that has the token "data".
func requireAdmitsOnlyClients(t *testing.T, db *kvstore.DB) {
	other := start(t, kvstore.Options{Seeds: []string{db.Addr()}})
	require.Eventually(t, func() bool {
		s, err := other.Status(ctx)
		return err == nil && (len(s.Members) > 1 || mentionsClusterKey(other))
	}, time.Minute, 10*time.Millisecond)
	s, err := db.Status(ctx)
	require.NoError(t, err)
	require.Len(t, s.Members, 1)
	require.NotEqual(t, "none", access(t, db, client.Options{Token: "data"}))
}

func mentionsClusterKey(db *kvstore.DB) bool {
	expired, cancel := context.WithTimeout(ctx, time.Millisecond)
	defer cancel()
	err := db.Ready(expired)
	return err != nil && strings.Contains(err.Error(), "cluster keys differ or are missing")
}

func TestLoneNodeWithCredentialsAdmitsNoMember(t *testing.T) {
	for name, o := range credentialOptions {
		t.Run(name, func(t *testing.T) { requireAdmitsOnlyClients(t, open(t, o)) })
	}
	t.Run("SetGrants", func(t *testing.T) {
		db := open(t, kvstore.Options{})
		require.NoError(t, db.SetGrants(allKeysGrants))
		requireAdmitsOnlyClients(t, db)
	})
}

func TestNodeWithCredentialsAndSeedsDoesNotOpen(t *testing.T) {
	for name, o := range credentialOptions {
		dir := filepath.Join(t.TempDir(), "node")
		o.Listen = "127.0.0.1:0"
		o.Seeds = []string{"127.0.0.1:1"}
		_, err := kvstore.Open(dir, &o)
		require.ErrorIs(t, err, kvstore.ErrInvalid, name)
		require.ErrorContains(t, err, "ClusterKey", name)
		require.NoDirExists(t, dir, name)
	}
}

func TestSeedlessMemberNeedsAKeyForCredentials(t *testing.T) {
	dir := t.TempDir()
	// An admin token alone keeps no node out.
	first, err := kvstore.Open(dir, &kvstore.Options{Listen: "127.0.0.1:0", Partitions: 64, AdminToken: "admin"})
	require.NoError(t, err)
	defer first.Close()
	second := open(t, kvstore.Options{Seeds: []string{first.Addr()}, AdminToken: "admin"})
	require.Eventually(t, func() bool {
		s, err := first.Status(ctx)
		return err == nil && len(s.Members) == 2
	}, time.Minute, 10*time.Millisecond)
	for _, db := range []*kvstore.DB{first, second} {
		require.ErrorContains(t, db.SetGrants(allKeysGrants), "ClusterKey")
		require.Equal(t, "keys", access(t, db, client.Options{}))
	}
	require.NoError(t, first.Close())

	before := readAllFiles(t, dir)
	for name, o := range credentialOptions {
		o.Listen = "127.0.0.1:0"
		_, err := kvstore.Open(dir, &o)
		require.ErrorIs(t, err, kvstore.ErrInvalid, name)
		require.ErrorContains(t, err, "ClusterKey", name)
	}
	require.True(t, maps.Equal(before, readAllFiles(t, dir)), "the refused starts have changed the directory")

	require.NoError(t, os.Remove(filepath.Join(dir, "identity")))
	o := &kvstore.Options{Listen: "127.0.0.1:0", ClientToken: "data"}
	_, err = kvstore.Open(dir, o)
	require.ErrorContains(t, err, "ClusterKey")

	o.ClusterKey = []byte(clusterKey)
	first, err = kvstore.Open(dir, o)
	require.NoError(t, err)
	require.NoError(t, first.Close())
}

func readAllFiles(t *testing.T, dir string) map[string]string {
	files := map[string]string{}
	require.NoError(t, filepath.WalkDir(dir, func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		content, err := os.ReadFile(name)
		files[name] = string(content)
		return err
	}))
	return files
}
