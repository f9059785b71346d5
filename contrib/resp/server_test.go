package resp

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
)

// pipes is a listener in memory. Its connections buffer nothing, and work in virtual time.
type pipes chan net.Conn

func (p pipes) Addr() net.Addr { return &net.TCPAddr{} }
func (p pipes) Close() error   { close(p); return nil }

func (p pipes) Accept() (net.Conn, error) {
	if c := <-p; c != nil {
		return c, nil
	}
	return nil, net.ErrClosed
}

func inVirtualTime(t *testing.T, o Options, test func(t *testing.T, s *Server, connect func() *wire)) {
	synctest.Test(t, func(t *testing.T) {
		p := make(pipes)
		s := serve(p, openNode(t, kvstore.Options{}), o)
		defer s.Close()
		test(t, s, func() *wire {
			near, far := net.Pipe()
			p <- far
			return newWire(t, near)
		})
	})
}

func TestOptions(t *testing.T) {
	all, config := &net.TCPAddr{}, selfSigned(t)
	require.ErrorContains(t, new(Options).validate(all, false), "set Options.Password")
	require.NoError(t, (&Options{Password: "p"}).validate(all, false))
	require.NoError(t, (&Options{TLS: config}).validate(all, false))
	config.ClientAuth = tls.VerifyClientCertIfGiven
	require.Error(t, (&Options{TLS: config}).validate(all, false))

	s := single(t, nil)
	for _, o := range []Options{{Advertise: "host"}, {Advertise: "a b:1"}, {TLS: &tls.Config{}}, {MaxConnections: -1}, {BufferBytes: 1}, {Password: strings.Repeat("p", 1025)}} {
		_, err := Listen("127.0.0.1:0", s.db, &o)
		require.ErrorIs(t, err, kvstore.ErrInvalid)
	}
	_, err := Listen(s.Addr(), s.db, nil)
	require.ErrorIs(t, err, kvstore.ErrListen)
}

// selfSigned serves both sides of a connection.
func selfSigned(t *testing.T) *tls.Config {
	public, private, _ := ed25519.GenerateKey(nil)
	template := &x509.Certificate{DNSNames: []string{"node"}, NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	require.NoError(t, err)
	leaf, _ := x509.ParseCertificate(der)
	pool := x509.NewCertPool()
	pool.AddCert(leaf)
	return &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: private}},
		ServerName: "node", RootCAs: pool, ClientCAs: pool, ClientAuth: tls.RequireAndVerifyClientCert}
}

func TestTLS(t *testing.T) {
	config := selfSigned(t)
	s := single(t, &Options{TLS: config})
	w, large := newWire(t, tls.Client(dial(t, s.Addr()), config)), strings.Repeat("x", 1<<20)
	require.True(t, w.pipe(slices.Repeat([]string{"ECHO " + large}, 20)...)[19] == "$"+large)
	require.Equal(t, "closed", dial(t, s.Addr()).do("PING"))
	config.Certificates = nil
	require.Equal(t, "closed", newWire(t, tls.Client(dial(t, s.Addr()), config)).do("PING"))
}

func TestConfigForClientCannotWaiveTheCertificate(t *testing.T) {
	for auth, want := range map[tls.ClientAuthType]string{tls.NoClientCert: "closed", tls.RequireAnyClientCert: "closed",
		tls.VerifyClientCertIfGiven: "+PONG", tls.RequireAndVerifyClientCert: "+PONG"} {
		config := selfSigned(t)
		inner := config.Clone()
		inner.ClientAuth = auth
		config.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) { return inner, nil }
		addr := single(t, &Options{TLS: config}).Addr()
		require.Equal(t, want, newWire(t, tls.Client(dial(t, addr), config)).do("PING"), auth)
		config.Certificates = nil
		require.Equal(t, "closed", newWire(t, tls.Client(dial(t, addr), config)).do("AUTH default any"), auth)
	}
}

func TestPassword(t *testing.T) {
	addr, large := single(t, &Options{Password: "p"}).Addr(), "SET k "+strings.Repeat("v", 5000)
	w := dial(t, addr)
	for name := range commandsByName {
		if name != "auth" && name != "quit" {
			require.Equal(t, "-"+string(errNoAuth), w.do(name), name)
		}
	}
	for _, reply := range w.pipe("AUTH q", `AUTH ""`, "AUTH other p", "HELLO 3 AUTH default q") {
		require.Equal(t, "-"+string(errWrongPass), reply)
	}
	require.Equal(t, []string{"+OK", "+OK", "+OK", "closed"}, w.pipe("AUTH p", large, "QUIT", "PING"))
	require.Contains(t, dial(t, addr).do(large), "before AUTH")
	w = dial(t, addr)
	w.pipe(numbered("AUTH %d", maxWrongPasswords)...)
	require.Equal(t, "closed", w.do("AUTH p"))
}

func TestEitherPasswordIsTaken(t *testing.T) {
	s := single(t, &Options{Password: "old\n", SecondPassword: "new"})
	for _, line := range []string{"AUTH old", `AUTH "old\n"`, "AUTH new", `HELLO 2 AUTH default "new\r\n"`} {
		require.Equal(t, "+PONG", dial(t, s.Addr()).pipe(line, "PING")[1], line)
	}
	w := dial(t, listen(t, s.db, &Options{SecondPassword: "new"}).Addr())
	require.Equal(t, []string{"-" + string(errNoAuth), "-" + string(errWrongPass), "+OK"}, w.pipe("PING", `AUTH ""`, "AUTH new"))
}

func TestBadInputEndsTheConnection(t *testing.T) {
	addr := single(t, nil).Addr()
	for _, data := range []string{"POST / HTTP/1.1\r\nHost: a\r\n\r\n", "*1\r\n$10000000\r\n", "*200000\r\n", strings.Repeat("a", 1<<20)} {
		w := dial(t, addr)
		w.Write([]byte(data + "SET k v\r\n"))
		require.Contains(t, w.reply(), "Protocol error")
		require.Equal(t, "closed", w.reply())
		w.Close()
	}
	require.Equal(t, "nil", dial(t, addr).do("GET k"))
}

func TestConnectionsAreBounded(t *testing.T) {
	inVirtualTime(t, Options{Password: "p", MaxConnections: 1}, func(t *testing.T, _ *Server, connect func() *wire) {
		stranger, w := connect(), connect()
		require.Equal(t, "+OK", w.do("AUTH p"))
		require.Equal(t, "closed", stranger.do("PING"))
		require.Equal(t, "-ERR max number of clients reached", connect().reply())
		w.Close()
		synctest.Wait()
		require.Equal(t, "+OK", connect().do("AUTH p"))
	})
}

func TestOnlyIdleClientsMayTakeTheirTime(t *testing.T) {
	inVirtualTime(t, Options{Password: "p"}, func(t *testing.T, _ *Server, connect func() *wire) {
		stranger, halting, idle := connect(), connect(), connect()
		halting.do("AUTH p")
		halting.Write([]byte("*2\r\n"))
		idle.pipe("AUTH p", "INCR n", "EXPIRE n 5", "INCR n")
		require.Equal(t, []string{"closed", "closed"}, []string{stranger.reply(), halting.reply()})
		time.Sleep(clientTimeout)
		require.Equal(t, []string{":1", ":-1"}, idle.pipe("INCR n", "TTL n"))
	})
}

func TestPipelinesAndRepliesAreBounded(t *testing.T) {
	inVirtualTime(t, Options{}, func(t *testing.T, s *Server, connect func() *wire) {
		w, large := connect(), strings.Repeat("v", 1<<20)
		require.Equal(t, numbered("$%d", 10000), w.pipe(numbered("ECHO %d", 10000)...))
		require.Contains(t, w.pipe("SET k "+large, "MGET"+strings.Repeat(" k", 4000))[1], "fewer keys")
		n, err := w.Write(slices.Repeat(encode("ECHO "+large), 40))
		require.Error(t, err)
		require.InDelta(t, maxReadAheadBytes, n, 3<<20)

		connect().Write(encode("GET k"))
		start := time.Now()
		require.NoError(t, s.Close())
		require.Equal(t, closeWait, time.Since(start))
	})
}
