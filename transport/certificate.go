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

// certificates gives those of c, in the order in which package tls prefers them. The
// error is that of the callback; there may be certificates nevertheless.
func certificates(c *tls.Config, hello *tls.ClientHelloInfo) ([]tls.Certificate, error) {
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

// choose gives the first certificate that has no fault, or else the first: the other side
// then says what is wrong with it. So one that has expired yields to the renewed one, and
// there may be one for each direction.
func choose(mine []tls.Certificate, supports func(*tls.Certificate) error, usage x509.ExtKeyUsage) *tls.Certificate {
	for i := range mine {
		if leaf := leafOf(&mine[i]); leaf != nil && inDate(leaf, now()) && usable(leaf, usage) && supports(&mine[i]) == nil {
			return &mine[i]
		}
	}
	if len(mine) == 0 {
		return nil
	}
	return &mine[0]
}

// leafOf is the certificate itself, without those that vouch for it; nil if there is none.
func leafOf(c *tls.Certificate) *x509.Certificate {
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

func inDate(c *x509.Certificate, t time.Time) bool {
	return !t.Before(c.NotBefore) && !t.After(c.NotAfter)
}

// usable reports whether the certificate may be used so. One that names no usage may be
// used for all.
func usable(c *x509.Certificate, usage x509.ExtKeyUsage) bool {
	return len(c.ExtKeyUsage)+len(c.UnknownExtKeyUsage) == 0 ||
		slices.Contains(c.ExtKeyUsage, usage) || slices.Contains(c.ExtKeyUsage, x509.ExtKeyUsageAny)
}

// clock is the time by which c judges certificates.
func clock(c *tls.Config) time.Time {
	if c.Time != nil {
		return c.Time()
	}
	return now()
}

// reachedAt is the address that others are told: bound, or the name in listen when the
// certificate is for that and not for the IP address that it stands for.
func (s *security) reachedAt(listen string, bound net.Addr) string {
	addr := bound.String()
	ip, port, err := net.SplitHostPort(addr)
	name := host(listen)
	if _, notName := netip.ParseAddr(name); s == nil || err != nil || name == "" || notName == nil ||
		s.given.ServerName != "" || s.harden(s.given).InsecureSkipVerify {
		return addr
	}
	ctx, cancel := context.WithTimeout(context.Background(), (&Limits{}).handshakeTimeout())
	defer cancel()
	covers := func(sni, host string) (ok bool) {
		s.withHello(ctx, bound, bound, sni, func(hello *tls.ClientHelloInfo) {
			c := s.given
			if c.GetConfigForClient != nil {
				if fresh, err := c.GetConfigForClient(hello); fresh != nil && err == nil {
					c = s.complete(fresh)
				}
			}
			mine, _ := certificates(c, hello)
			leaf := leafOf(choose(mine, hello.SupportsCertificate, x509.ExtKeyUsageServerAuth))
			ok = leaf != nil && leaf.VerifyHostname(host) == nil
		})
		return ok
	}
	if covers("", ip) || !covers(name, name) {
		return addr
	}
	return net.JoinHostPort(name, port)
}

// withHello calls f with what a client would say that dials this endpoint by the given
// name. The callbacks of a tls.Config get no other argument, and some look into it; a
// ClientHelloInfo that is made by hand lacks its context.
func (s *security) withHello(ctx context.Context, local, remote net.Addr, name string, f func(*tls.ClientHelloInfo)) {
	name = cmp.Or(s.given.ServerName, name, "127.0.0.1") // of an IP address no client tells
	wire := &rehearsal{local: local, remote: remote}
	client := &tls.Config{ServerName: name, NextProtos: []string{alpn}, MinVersion: tls.VersionTLS13}
	_ = tls.Client(wire, client).HandshakeContext(ctx) // it ends for lack of an answer
	wire.heard = wire.said
	wire.said = bytes.Buffer{}
	_ = tls.Server(wire, &tls.Config{GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		f(hello)
		return nil, errRehearsed
	}}).HandshakeContext(ctx)
}

var errRehearsed = errors.New("this was all")

// rehearsal is a connection to nobody: it keeps what is written.
type rehearsal struct {
	local, remote net.Addr
	heard, said   bytes.Buffer
}

func (r *rehearsal) Read(b []byte) (int, error)       { return r.heard.Read(b) }
func (r *rehearsal) Write(b []byte) (int, error)      { return r.said.Write(b) }
func (r *rehearsal) Close() error                     { return nil }
func (r *rehearsal) LocalAddr() net.Addr              { return r.local }
func (r *rehearsal) RemoteAddr() net.Addr             { return r.remote }
func (r *rehearsal) SetDeadline(time.Time) error      { return nil }
func (r *rehearsal) SetReadDeadline(time.Time) error  { return nil }
func (r *rehearsal) SetWriteDeadline(time.Time) error { return nil }
