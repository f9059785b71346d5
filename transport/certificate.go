package transport

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"net/netip"
	"slices"
	"time"
)

var errNoCertificate = errors.New("this node has no certificate")

// candidateCertificates returns the certificates of c in the order in which package tls prefers them. If
// c.GetCertificate fails, its error is returned together with the static certificates.
func candidateCertificates(c *tls.Config, hello *tls.ClientHelloInfo) ([]tls.Certificate, error) {
	if c.GetCertificate == nil {
		return c.Certificates, nil
	}
	got, err := c.GetCertificate(hello)
	switch {
	case got == nil || err != nil:
		return c.Certificates, err
	case hello.ServerName != "":
		return slices.Concat([]tls.Certificate{*got}, c.Certificates), nil
	}
	return slices.Concat(c.Certificates, []tls.Certificate{*got}), nil
}

// chooseCertificate returns the first candidate that is currently valid, allows the given key usage and is
// supported by the peer. A renewed certificate thus wins over an expired one, and a node may have separate client
// and server certificates. If no candidate qualifies, the first is returned anyway, so that the peer's error says
// what is wrong with it.
func chooseCertificate(candidates []tls.Certificate, checkPeerSupports func(*tls.Certificate) error, usage x509.ExtKeyUsage) *tls.Certificate {
	for i := range candidates {
		leaf := leafCertificate(&candidates[i])
		if leaf != nil && isValidAt(leaf, time.Now()) && allowsKeyUsage(leaf, usage) && checkPeerSupports(&candidates[i]) == nil {
			return &candidates[i]
		}
	}
	if len(candidates) == 0 {
		return nil
	}
	return &candidates[0]
}

// leafCertificate returns the parsed leaf of the chain c, or nil if the leaf is missing or malformed.
func leafCertificate(c *tls.Certificate) *x509.Certificate {
	switch {
	case c == nil || (c.Leaf == nil && len(c.Certificate) == 0):
		return nil
	case c.Leaf != nil:
		return c.Leaf
	}
	leaf, err := x509.ParseCertificate(c.Certificate[0])
	if err != nil {
		return nil
	}
	return leaf
}

func isValidAt(c *x509.Certificate, t time.Time) bool {
	return !t.Before(c.NotBefore) && !t.After(c.NotAfter)
}

// allowsKeyUsage reports whether c may be used for usage. A certificate without extended key usages allows every
// usage.
func allowsKeyUsage(c *x509.Certificate, usage x509.ExtKeyUsage) bool {
	return len(c.ExtKeyUsage)+len(c.UnknownExtKeyUsage) == 0 ||
		slices.Contains(c.ExtKeyUsage, usage) || slices.Contains(c.ExtKeyUsage, x509.ExtKeyUsageAny)
}

// verificationTime returns the current time that c uses to verify certificates.
func verificationTime(c *tls.Config) time.Time {
	if c.Time != nil {
		return c.Time()
	}
	return time.Now()
}

// advertisedAddr returns the address that other nodes should dial, which is normally boundAddr. The host name in
// listenAddr is used instead if the certificate covers that name but not the IP address.
func (s *tlsSettings) advertisedAddr(listenAddr string, boundAddr net.Addr) string {
	addr := boundAddr.String()
	ip, port, err := net.SplitHostPort(addr)
	name := hostOf(listenAddr)
	_, ipErr := netip.ParseAddr(name)
	isHostName := name != "" && ipErr != nil
	if s == nil || err != nil || !isHostName ||
		s.userConfig.ServerName != "" || s.hardenConfig(s.userConfig).InsecureSkipVerify {
		return addr
	}
	ctx, cancel := context.WithTimeout(context.Background(), (&Limits{}).handshakeTimeout())
	defer cancel()
	covers := func(sni, host string) (ok bool) {
		s.withSimulatedClientHello(ctx, boundAddr, boundAddr, sni, func(hello *tls.ClientHelloInfo) {
			c := s.userConfig
			if c.GetConfigForClient != nil {
				if fresh, err := c.GetConfigForClient(hello); fresh != nil && err == nil {
					c = s.fillUnsetFromUserConfig(fresh)
				}
			}
			mine, _ := candidateCertificates(c, hello)
			leaf := leafCertificate(chooseCertificate(mine, hello.SupportsCertificate, x509.ExtKeyUsageServerAuth))
			ok = leaf != nil && leaf.VerifyHostname(host) == nil
		})
		return ok
	}
	if covers("", ip) || !covers(name, name) {
		return addr
	}
	return net.JoinHostPort(name, port)
}

// withSimulatedClientHello calls f with the ClientHelloInfo of a client that dials this endpoint by the given name.
// That lets f invoke tls.Config callbacks such as GetCertificate. The ClientHelloInfo comes from an in-memory
// handshake, because one built by hand would have a nil Context.
func (s *tlsSettings) withSimulatedClientHello(ctx context.Context, local, remote net.Addr, name string, f func(*tls.ClientHelloInfo)) {
	// If no name is known, use an IP address, for which package tls sends no server name (SNI).
	name = cmp.Or(s.userConfig.ServerName, name, "127.0.0.1")
	wire := &bufferConn{local: local, remote: remote}
	client := &tls.Config{ServerName: name, NextProtos: []string{alpn}, MinVersion: tls.VersionTLS13}
	// The handshake writes the ClientHello and then fails, because nobody answers.
	_ = tls.Client(wire, client).HandshakeContext(ctx)
	wire.input = wire.output
	wire.output = bytes.Buffer{}
	_ = tls.Server(wire, &tls.Config{GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		f(hello)
		return nil, errHelloCaptured
	}}).HandshakeContext(ctx)
}

var errHelloCaptured = errors.New("the simulated TLS hello has been captured")

// A bufferConn is a net.Conn without a peer. It reads from one buffer and writes to another.
type bufferConn struct {
	local, remote net.Addr
	input, output bytes.Buffer
}

func (c *bufferConn) Read(b []byte) (int, error)       { return c.input.Read(b) }
func (c *bufferConn) Write(b []byte) (int, error)      { return c.output.Write(b) }
func (c *bufferConn) Close() error                     { return nil }
func (c *bufferConn) LocalAddr() net.Addr              { return c.local }
func (c *bufferConn) RemoteAddr() net.Addr             { return c.remote }
func (c *bufferConn) SetDeadline(time.Time) error      { return nil }
func (c *bufferConn) SetReadDeadline(time.Time) error  { return nil }
func (c *bufferConn) SetWriteDeadline(time.Time) error { return nil }
