package inspect

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"net"
	"slices"
	"sync"
)

// A tlsIdentity holds the certificates that a node would offer in a new connection, and the CAs that it trusts.
type tlsIdentity struct {
	forServing, forDialing []tls.Certificate
	roots                  *x509.CertPool
}

// nodeProtocol is the ALPN name that nodes offer. A callback that also serves other ports may choose by it.
const nodeProtocol = "kvstore"

// loadTLSIdentity asks config and its callbacks for the current certificates. It ignores a callback's error, which the
// transport reports when a connection fails.
func loadTLSIdentity(ctx context.Context, config *tls.Config, host string) *tlsIdentity {
	id := &tlsIdentity{forServing: config.Certificates, roots: cmp.Or(config.RootCAs, config.ClientCAs)}
	if config.GetConfigForClient == nil && config.GetCertificate == nil && config.GetClientCertificate == nil {
		id.forDialing = id.forServing
		return id
	}
	server := &tls.Config{ClientAuth: tls.RequestClientCert}
	server.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		ignorePanic(func() { id.loadForServing(config, hello) })
		id.forDialing = id.forServing
		if config.GetClientCertificate == nil {
			return nil, net.ErrClosed // The rest of the handshake is not needed.
		}
		server.Certificates = id.forServing
		server.ClientCAs = id.roots
		return nil, nil
	}
	// The client stays within this process and sends no data, so it has nobody to verify.
	client := &tls.Config{ServerName: cmp.Or(config.ServerName, host), InsecureSkipVerify: true,
		NextProtos: []string{nodeProtocol}, MinVersion: tls.VersionTLS13, CurvePreferences: []tls.CurveID{tls.CurveP256}}
	var dialing *tls.Certificate
	client.GetClientCertificate = func(request *tls.CertificateRequestInfo) (*tls.Certificate, error) {
		ignorePanic(func() {
			if c, err := config.GetClientCertificate(request); err == nil {
				dialing = c
			}
		})
		return nil, net.ErrClosed
	}
	handshakeInMemory(ctx, client, server)
	if dialing != nil {
		id.forDialing = []tls.Certificate{*dialing}
	}
	return id
}

// ignorePanic keeps the check from ending a process whose callbacks work only with real connections.
func ignorePanic(useCallbacks func()) {
	defer func() { _ = recover() }()
	useCallbacks()
}

func (id *tlsIdentity) loadForServing(config *tls.Config, hello *tls.ClientHelloInfo) {
	if config.GetConfigForClient != nil {
		if fresh, err := config.GetConfigForClient(hello); fresh != nil && err == nil {
			id.roots = cmp.Or(fresh.RootCAs, fresh.ClientCAs, id.roots)
			if len(fresh.Certificates) > 0 || fresh.GetCertificate != nil {
				config = fresh
			}
		}
	}
	id.forServing = config.Certificates
	if config.GetCertificate != nil {
		if c, err := config.GetCertificate(hello); c != nil && err == nil {
			id.forServing = append(slices.Clip(id.forServing), *c)
		}
	}
}

// handshakeInMemory runs a handshake for the sake of its callbacks, and ignores the result. Calling them directly is no
// alternative, because arguments built by hand would have a nil Context.
func handshakeInMemory(ctx context.Context, client, server *tls.Config) {
	near, far := net.Pipe()
	var serving sync.WaitGroup
	defer serving.Wait()
	defer near.Close()
	serving.Go(func() {
		defer far.Close()
		_ = tls.Server(loopbackPipe{far}, server).HandshakeContext(ctx)
	})
	_ = tls.Client(loopbackPipe{near}, client).HandshakeContext(ctx)
}

// A loopbackPipe is a pipe with TCP addresses, which a callback may expect.
type loopbackPipe struct{ net.Conn }

func (loopbackPipe) LocalAddr() net.Addr  { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)} }
func (loopbackPipe) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)} }
