package transport

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// meet shakes hands with m, under TLS if secure is not nil.
func meet(t *testing.T, m *Mux, secure *tls.Config, cfg Config) error {
	nc, err := net.Dial("tcp", m.Addr())
	require.NoError(t, err)
	if secure != nil {
		tc := tls.Client(nc, secure)
		require.NoError(t, tc.Handshake())
		nc = tc
	}
	t.Cleanup(func() { nc.Close() })
	cfg.Identity = identity("dialer")
	_, err = handshake(nc, &cfg, true)
	return err
}

func TestClientsLeaveRoomForNodes(t *testing.T) {
	m, err := NewMux(TCP(), MuxConfig{Listen: "127.0.0.1:0", Identity: identity("n"), Clients: Clients{Open: true}, Limits: Limits{Accepted: 2}})
	require.NoError(t, err)
	defer m.Close()
	require.NoError(t, meet(t, m, nil, Config{AsClient: true}))
	require.Eventually(t, func() bool { return m.Metrics().Open == 1 }, time.Minute, time.Millisecond)
	require.ErrorIs(t, meet(t, m, nil, Config{AsClient: true}), errTooManyConns)
	require.NoError(t, meet(t, m, nil, Config{}))
}

func TestClientsTLSAdmitsNoNode(t *testing.T) {
	public, private, err := ed25519.GenerateKey(nil)
	require.NoError(t, err)
	der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{}, &x509.Certificate{}, public, private)
	require.NoError(t, err)
	m, err := NewMux(TCP(), MuxConfig{Listen: "127.0.0.1:0", Identity: identity("n"), Clients: Clients{Token: "token"},
		TLS: &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: private}}}})
	require.NoError(t, err)
	defer m.Close()
	for _, protocols := range [][]string{{clientALPN}, {alpn, clientALPN}} {
		uncertified := &tls.Config{InsecureSkipVerify: true, NextProtos: protocols}
		require.NoError(t, meet(t, m, uncertified, Config{AsClient: true, Token: "token"}))
		require.Error(t, meet(t, m, uncertified, Config{}))
	}
}
