//go:build system || invariants

package integration_test

import (
	"crypto/tls"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/launch"
	"example.com/kvstore/kvtest"
)

// archiving gives the options of a node on loopback that archives to the bucket.
func archiving(b kvstore.Bucket) *kvstore.Options {
	return &kvstore.Options{Listen: "127.0.0.1:0", Partitions: 4, MemoryBytes: 1 << 20, ClusterKey: []byte("the key of the real cluster, 32 bytes"),
		Archive: &kvstore.Archive{Bucket: b, Unencrypted: true, Every: 10 * time.Millisecond}}
}

// openArchived opens a node, and waits until its archive can be restored.
func openArchived(t *testing.T, o *kvstore.Options) *kvstore.DB {
	db := launch.Open(t, "", o)
	launch.AwaitReady(t, db)
	require.Eventually(t, func() bool {
		s, err := db.Status(t.Context())
		return err == nil && !s.Archive.RestorableUntil.IsZero()
	}, time.Minute, 10*time.Millisecond)
	return db
}

func TestAnyNodeThatAnswersKeepsItsArchive(t *testing.T) {
	t.Parallel()
	withTLS := func(o *kvstore.Options) {
		a := newAuthority(t, "an authority")
		o.TLS = &tls.Config{RootCAs: a.pool, Certificates: []tls.Certificate{a.certificate("127.0.0.1")}}
	}
	same := func(*kvstore.Options) {}
	for name, c := range map[string]struct{ first, second func(*kvstore.Options) }{
		"another key":        {same, func(o *kvstore.Options) { o.ClusterKey = []byte("the key of the test cluster, 32 bytes") }},
		"no key":             {same, func(o *kvstore.Options) { o.ClusterKey = nil }},
		"another name":       {same, func(o *kvstore.Options) { o.Cluster = "staging" }},
		"no listener":        {same, func(o *kvstore.Options) { o.Listen, o.ClusterKey = "", nil }},
		"another authority":  {withTLS, withTLS},
		"TLS only at first":  {withTLS, same},
		"TLS only at second": {same, withTLS},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			bucket := new(kvtest.Bucket)
			first, second := archiving(bucket), archiving(bucket)
			c.first(first)
			c.second(second)
			addr := launch.FirstMemberAddr(t, openArchived(t, first))

			second.RestoreFrom = &kvstore.RestoreFrom{Bucket: bucket}
			db, err := kvstore.Open("", second)
			if err == nil {
				defer db.Close()
			}
			require.ErrorIs(t, err, kvstore.ErrNotReady)
			require.ErrorContains(t, err, "answers at "+addr)
		})
	}
}

func TestAProxyThatHangsUpIsNoSignOfLife(t *testing.T) {
	t.Parallel()
	proxy, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	var serving sync.WaitGroup
	defer serving.Wait()
	defer proxy.Close()
	serving.Go(func() {
		for conn, err := proxy.Accept(); err == nil; conn, err = proxy.Accept() {
			conn.Close()
		}
	})
	bucket := new(kvtest.Bucket)
	first := archiving(bucket)
	first.Advertise = proxy.Addr().String()
	openArchived(t, first)

	left := bucket.Clone() // as after a crash
	second := archiving(left)
	second.RestoreFrom = &kvstore.RestoreFrom{Bucket: left}
	launch.AwaitReady(t, launch.Open(t, "", second))
}
