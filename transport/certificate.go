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

// candidateCertificates gives those of c, in the order in which package tls prefers them. The
// error is that of the callback; there may be certificates nevertheless.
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

// chooseCertificate gives the first certificate that has no fault, or else the first: the other side
// then says what is wrong with it. So one that has expired yields to the renewed one, and
// there may be one for each direction.
func chooseCertificate(candidates []tls.Certificate, supports func(*tls.Certificate) error, usage x509.ExtKeyUsage) *tls.Certificate {
	for i := range candidates {
		if leaf := leafCertificate(&candidates[i]); leaf != nil && isValidAt(leaf, now()) && allowsKeyUsage(leaf, usage) && supports(&candidates[i]) == nil {
			return &candidates[i]
		}
	}
	if len(candidates) == 0 {
		return nil
	}
	return &candidates[0]
}

// leafCertificate is the certificate itself, without those that vouch for it; nil if there is none.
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

// allowsKeyUsage reports whether the certificate may be used so. One that names no usage may be
// used for all.
func allowsKeyUsage(c *x509.Certificate, usage x509.ExtKeyUsage) bool {
	return len(c.ExtKeyUsage)+len(c.UnknownExtKeyUsage) == 0 ||
		slices.Contains(c.ExtKeyUsage, usage) || slices.Contains(c.ExtKeyUsage, x509.ExtKeyUsageAny)
}

// verificationTime is the time by which c judges certificates.
func verificationTime(c *tls.Config) time.Time {
	if c.Time != nil {
		return c.Time()
	}
	return now()
}

// advertisedAddr is the address that others are told: bound, or the name in listen when the
// certificate is for that and not for the IP address that it stands for.
func (s *tlsSettings) advertisedAddr(listen string, bound net.Addr) string {
	addr := bound.String()
	ip, port, err := net.SplitHostPort(addr)
	name := hostOf(listen)
	if _, notName := netip.ParseAddr(name); s == nil || err != nil || name == "" || notName == nil ||
		s.userConfig.ServerName != "" || s.hardenConfig(s.userConfig).InsecureSkipVerify {
		return addr
	}
	ctx, cancel := context.WithTimeout(context.Background(), (&Limits{}).handshakeTimeout())
	defer cancel()
	covers := func(sni, host string) (ok bool) {
		s.withSimulatedClientHello(ctx, bound, bound, sni, func(hello *tls.ClientHelloInfo) {
			c := s.userConfig
			if c.GetConfigForClient != nil {
				if fresh, err := c.GetConfigForClient(hello); fresh != nil && err == nil {
					c = s.inheritUnsetFields(fresh)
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

// withSimulatedClientHello calls f with what a client would say that dials this endpoint by the given
// name. The callbacks of a tls.Config get no other argument, and some look into it; a
// ClientHelloInfo that is made by hand lacks its context.
func (s *tlsSettings) withSimulatedClientHello(ctx context.Context, local, remote net.Addr, name string, f func(*tls.ClientHelloInfo)) {
	name = cmp.Or(s.userConfig.ServerName, name, "127.0.0.1") // of an IP address no client tells
	wire := &bufferConn{local: local, remote: remote}
	client := &tls.Config{ServerName: name, NextProtos: []string{alpn}, MinVersion: tls.VersionTLS13}
	_ = tls.Client(wire, client).HandshakeContext(ctx) // it ends for lack of an answer
	wire.input = wire.output
	wire.output = bytes.Buffer{}
	_ = tls.Server(wire, &tls.Config{GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		f(hello)
		return nil, errHelloCaptured
	}}).HandshakeContext(ctx)
}

var errHelloCaptured = errors.New("this was all")

// bufferConn is a connection to nobody: it keeps what is written.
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
