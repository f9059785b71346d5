package client_test

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"math/big"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/transport"
)

const clusterKey = "sixteen or more bytes"

// access tells how far a client gets: "none", "keys" or "all".
func access(t *testing.T, db *kvstore.DB, o client.Options) string {
	cl, err := client.Dial(ctx, []string{db.Addr()}, &o)
	if err != nil {
		require.ErrorIs(t, err, client.ErrDenied)
		require.ErrorContains(t, err, "ClientToken")
		return "none"
	}
	defer cl.Close()
	put(t, cl, "k", "v")
	if err = cl.AbortChange(ctx); errors.Is(err, client.ErrDenied) {
		require.ErrorContains(t, err, "AdminToken")
		return "keys"
	}
	require.NoError(t, err)
	return "all"
}

func TestTokens(t *testing.T) {
	const exposed = "192.0.2.1:7000" // in a network in memory
	for _, c := range []struct {
		node kvstore.Options
		want [4]string // without a token, with each of the two, and with the cluster's key
	}{
		{kvstore.Options{}, [4]string{"all", "none", "none", "none"}},
		{kvstore.Options{ClusterKey: []byte(clusterKey)}, [4]string{"none", "none", "none", "none"}},
		{kvstore.Options{ClientToken: "data"}, [4]string{"none", "all", "none", "none"}},
		{kvstore.Options{AdminToken: "admin"}, [4]string{"keys", "none", "all", "none"}},
		{kvstore.Options{ClusterKey: []byte(clusterKey), ClientToken: "data", AdminToken: "admin"}, [4]string{"none", "keys", "all", "none"}},
		{kvstore.Options{Listen: exposed}, [4]string{"none", "none", "none", "none"}},
		{kvstore.Options{Listen: exposed, ClusterKey: []byte(clusterKey), ClientToken: "data"}, [4]string{"none", "keys", "none", "none"}},
	} {
		if c.node.Listen == exposed {
			c.node.Transport = transport.NewNetwork(nil).Transport("both")
		}
		db := open(t, c.node)
		for i, token := range []string{"", "data", "admin", clusterKey} {
			require.Equal(t, c.want[i], access(t, db, client.Options{Token: token, Transport: c.node.Transport}), "%q at\n%v", token, c.node)
		}
	}
}

// selfSigned gives a certificate for loopback that is its own authority.
func selfSigned(t *testing.T) ([]tls.Certificate, *x509.CertPool) {
	public, private, err := ed25519.GenerateKey(nil)
	require.NoError(t, err)
	c := &x509.Certificate{SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour), IPAddresses: []net.IP{{127, 0, 0, 1}}}
	der, err := x509.CreateCertificate(rand.Reader, c, c, public, private)
	require.NoError(t, err)
	c, err = x509.ParseCertificate(der)
	require.NoError(t, err)
	pool := x509.NewCertPool()
	pool.AddCert(c)
	return []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: private}}, pool
}

func TestCertificates(t *testing.T) {
	nodeCert, nodes := selfSigned(t)
	clientCert, clients := selfSigned(t)
	ofNode, ofClient, plain := &tls.Config{Certificates: nodeCert, RootCAs: nodes}, &tls.Config{Certificates: clientCert, RootCAs: nodes}, &tls.Config{RootCAs: nodes}
	renewed := &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) { return ofNode, nil }}
	for _, config := range []*tls.Config{ofNode, renewed} {
		db := open(t, kvstore.Options{TLS: config, ClientCAs: clients, AdminToken: "admin"})
		require.Equal(t, "keys", access(t, db, client.Options{TLS: ofClient}))
		require.Equal(t, "all", access(t, db, client.Options{TLS: plain, Token: "admin"}))
		require.Equal(t, "none", access(t, db, client.Options{TLS: plain}))
		for advice, o := range map[string]*client.Options{"ClientCAs": {TLS: ofNode}, "RootCAs": {TLS: &tls.Config{RootCAs: clients}}, "TLS": nil} {
			require.ErrorContains(t, errOf(client.Dial(ctx, []string{db.Addr()}, o)), advice)
		}
		require.ErrorIs(t, callRaw(rawPeer(t, db, transport.MuxConfig{TLS: ofClient}), 1, nil), transport.ErrDown, "it is no member's certificate")
	}
	for _, o := range []kvstore.Options{{ClientCAs: clients}, {TLS: ofNode, ClientCAs: nodes}, {ClientToken: "same", AdminToken: "same"}, {ClusterKey: []byte(clusterKey), ClientToken: clusterKey}} {
		o.Listen = "127.0.0.1:0"
		require.ErrorIs(t, errOf(kvstore.Open("", &o)), kvstore.ErrInvalid)
	}
}

func TestDial(t *testing.T) {
	inMemory(t, func(t *testing.T, network *transport.Network) {
		via := network.Transport("all")
		db := open(t, kvstore.Options{Listen: "inside:1", Advertise: "outside:1", Transport: via})
		for _, seeds := range [][]string{nil, {"no port"}, {"http://localhost:1"}} {
			require.ErrorIs(t, errOf(client.Dial(ctx, seeds, nil)), kvstore.ErrInvalid)
		}
		for _, o := range []client.Options{{Connections: -1}, {Timeout: 5}, {Read: 77}, {DataCenter: "moon"}} {
			o.Transport = via
			require.ErrorIs(t, errOf(client.Dial(ctx, []string{db.Addr()}, &o)), kvstore.ErrInvalid)
		}
		require.ErrorIs(t, errOf(client.Dial(ctx, []string{"inside:1"}, &client.Options{Transport: via})), kvstore.ErrUnavailable)
		require.ErrorContains(t, errOf(client.Dial(ctx, []string{db.Addr()}, &client.Options{Transport: via, Cluster: "other"})), "another cluster")

		second := open(t, kvstore.Options{Listen: "inside:2", Advertise: "outside:2", Seeds: []string{db.Addr()}, Transport: via})
		cl := dial(t, "outside:1", &client.Options{Transport: via})
		require.Len(t, cl.Metrics().Connected, 2, "by the advertised address")
		require.NoError(t, errors.Join(db.Close(), second.Close()))
		open(t, kvstore.Options{Listen: "outside:1", Transport: via})
		require.ErrorContains(t, cl.Delete(ctx, "k"), "another cluster")
	})
	put(t, dial(t, "dns://"+open(t, kvstore.Options{}).Addr(), nil), "k", "v")
}

// TestStrangerThatHasNotJoined: a node at a reused address may join another cluster at any moment.
func TestStrangerThatHasNotJoined(t *testing.T) {
	inMemory(t, func(t *testing.T, network *transport.Network) {
		via := network.Transport("all")
		db := open(t, kvstore.Options{Listen: "reused:1", Transport: via})
		cl := dial(t, db.Addr(), &client.Options{Transport: via})
		require.NoError(t, db.Close())
		stranger, err := kvstore.Open("", &kvstore.Options{Listen: "reused:1", Seeds: []string{"other:1"}, Partitions: 64, Transport: via})
		require.NoError(t, err)
		defer stranger.Close()
		time.Sleep(6 * time.Second)
		open(t, kvstore.Options{Listen: "other:1", Transport: via})
		for range 3000 {
			require.Error(t, cl.Delete(ctx, "k", kvstore.One))
			time.Sleep(time.Millisecond)
		}
		require.NoError(t, stranger.Ready(ctx))
		require.Zero(t, stranger.Metrics().Deletes)
	})
}
