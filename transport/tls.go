package transport

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"

	"example.com/kvstore/internal/wording"
)

const alpn = "kvstore"

// tlsSettings is how an endpoint does TLS. What the caller's tls.Config leaves open is
// settled here, so that only nodes of the cluster get in, and so that what is set for
// one direction does for both.
type tlsSettings struct {
	userConfig    *tls.Config // a copy of the caller's
	hasClusterKey bool        // a cluster key keeps strangers out, whatever certificates say
	ownHost       string      // the host that others reach this endpoint by, if it has a name
	nameOf        func(addr string) string

	asClient  bool
	clientCAs func() *x509.CertPool
}

// newTLSSettings gives nil when there is no TLS.
func newTLSSettings(cfg *Config) *tlsSettings {
	if cfg.TLS == nil {
		return nil
	}
	given := cfg.TLS.Clone()
	given.Certificates = slices.Clone(given.Certificates)
	for _, pool := range []**x509.CertPool{&given.RootCAs, &given.ClientCAs} {
		if *pool != nil {
			*pool = (*pool).Clone()
		}
	}
	clientCAs := cfg.GetClientCAs
	if clientCAs == nil {
		fixed := cfg.Clients.CAs
		clientCAs = func() *x509.CertPool { return fixed }
	}
	return &tlsSettings{userConfig: given, hasClusterKey: len(cfg.ClusterKey) > 0, ownHost: hostOf(cmp.Or(cfg.Advertise, cfg.Listen)), nameOf: cfg.NameOf,
		asClient: cfg.AsClient, clientCAs: clientCAs}
}

// hasVerifyCallback reports whether a callback of c judges the certificates of others.
func hasVerifyCallback(c *tls.Config) bool {
	return c.VerifyPeerCertificate != nil || c.VerifyConnection != nil
}

// hardenConfig gives a copy of c for one connection: TLS 1.3, our protocol name, certificates
// on both sides, which are looked at each time.
func (s *tlsSettings) hardenConfig(c *tls.Config) *tls.Config {
	c = c.Clone()
	c.MinVersion = tls.VersionTLS13
	c.NextProtos = []string{alpn}
	if s.asClient {
		c.NextProtos = []string{clientALPN}
	}
	c.SessionTicketsDisabled = true
	c.ClientSessionCache = nil
	c.ClientCAs, c.RootCAs = cmp.Or(c.ClientCAs, c.RootCAs), cmp.Or(c.RootCAs, c.ClientCAs)
	hasOtherCheck := hasVerifyCallback(c) || s.hasClusterKey
	if hasOtherCheck && (c.ClientAuth == tls.RequireAnyClientCert || (c.InsecureSkipVerify && c.ClientCAs == nil)) {
		// The callback, or the key, decides alone; about whom this node dials too, if there is
		// no authority.
		c.InsecureSkipVerify = c.InsecureSkipVerify || c.RootCAs == nil
		c.ClientAuth = tls.RequireAnyClientCert
		return c
	}
	c.ClientAuth = tls.RequireAndVerifyClientCert
	if c.ClientCAs == nil && !hasOtherCheck {
		c.ClientCAs = x509.NewCertPool() // nobody; nil would be everybody whom the machine trusts
	}
	return c
}

// inheritUnsetFields gives what GetConfigForClient returned, with the caller's other settings where
// it has none.
func (s *tlsSettings) inheritUnsetFields(fresh *tls.Config) *tls.Config {
	c := fresh.Clone()
	c.GetConfigForClient = nil
	if len(c.Certificates) == 0 && c.GetCertificate == nil {
		c.Certificates = s.userConfig.Certificates
		c.GetCertificate = s.userConfig.GetCertificate
	}
	if c.ClientCAs == nil && c.RootCAs == nil {
		c.ClientCAs = s.userConfig.ClientCAs
		c.RootCAs = s.userConfig.RootCAs
	}
	if !hasVerifyCallback(c) {
		c.VerifyPeerCertificate = s.userConfig.VerifyPeerCertificate
		c.VerifyConnection = s.userConfig.VerifyConnection
	}
	return c
}

// A tlsHandshake is the TLS handshake of one connection.
type tlsHandshake struct {
	s         *tlsSettings     // nil: there is no TLS
	presented *tls.Certificate // what this side presented
}

// run runs the handshake on nc, which this side dialed at addr, or accepted if that is
// empty. Without TLS it gives nc back.
func (hs *tlsHandshake) run(ctx context.Context, nc net.Conn, addr string) (net.Conn, error) {
	if hs.s == nil {
		return nc, nil
	}
	var tc *tls.Conn
	if addr != "" {
		c, err := hs.clientConfig(ctx, nc, addr)
		if err != nil {
			return nil, fmt.Errorf("%w: %w", ErrTLS, err)
		}
		tc = tls.Client(nc, c)
	} else {
		tc = tls.Server(nc, hs.s.alsoAcceptClients(hs.serverConfig(hs.s.userConfig)))
	}
	if err := tc.HandshakeContext(ctx); err != nil {
		return nil, hs.explainError(err, addr != "")
	}
	if p := tc.ConnectionState().NegotiatedProtocol; p != alpn && p != clientALPN {
		return nil, fmt.Errorf("%w: the peer offers the protocol %q; check the address", ErrTLS, p)
	}
	return tc, nil
}

// explainLateError gives the reason of a failure after the handshake: in TLS 1.3 a dialer learns
// that its certificate is refused only when it reads.
func (hs *tlsHandshake) explainLateError(err error) error {
	var op *net.OpError
	switch {
	case hs.s == nil:
	case errors.As(err, &op) && op.Op == "remote error":
		return hs.explainError(err, true)
	case errors.Is(err, errHungUp):
		return fmt.Errorf("the peer hung up after the TLS handshake: perhaps %s: %w", hs.adviceForOwnCertificate(true), io.EOF)
	}
	return err
}

// serverConfig is c for a connection that somebody else dialed.
func (hs *tlsHandshake) serverConfig(c *tls.Config) *tls.Config {
	h := hs.s.hardenConfig(c)
	h.Certificates, h.GetCertificate = nil, func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
		mine, err := candidateCertificates(c, hello)
		hs.presented = chooseCertificate(mine, hello.SupportsCertificate, x509.ExtKeyUsageServerAuth)
		if hs.presented == nil {
			return nil, cmp.Or(err, errNoCertificate)
		}
		return hs.presented, nil
	}
	if renew := c.GetConfigForClient; renew != nil {
		h.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
			fresh, err := renew(hello)
			if fresh == nil || err != nil {
				return nil, err
			}
			return hs.serverConfig(hs.s.inheritUnsetFields(fresh)), nil
		}
	}
	return h
}

// clientConfig is the configuration for a connection to addr. The callbacks for accepted
// connections are asked here too: whoever renews certificates, or authorities, with
// them means both directions.
func (hs *tlsHandshake) clientConfig(ctx context.Context, nc net.Conn, addr string) (*tls.Config, error) {
	c := hs.s.hardenConfig(hs.s.userConfig)
	mine := c.Certificates
	failed := error(nil)
	if c.GetConfigForClient != nil || (c.GetCertificate != nil && c.GetClientCertificate == nil) {
		hs.s.withSimulatedClientHello(ctx, nc.LocalAddr(), nc.RemoteAddr(), hs.s.ownHost, func(hello *tls.ClientHelloInfo) {
			mine, failed = candidateCertificates(c, hello)
			if c.GetConfigForClient == nil {
				return
			}
			fresh, err := c.GetConfigForClient(hello)
			if fresh == nil || err != nil {
				failed = cmp.Or(failed, err)
				return
			}
			c.RootCAs = cmp.Or(fresh.RootCAs, hs.s.userConfig.RootCAs, fresh.ClientCAs, hs.s.userConfig.ClientCAs)
			more, err := candidateCertificates(fresh, hello)
			mine, failed = slices.Concat(mine, more), cmp.Or(failed, err)
		})
	}
	switch {
	case failed != nil && len(mine) == 0 && c.GetClientCertificate == nil:
		return nil, failed
	case c.GetConfigForClient != nil && c.RootCAs == nil && !hasVerifyCallback(c) && !hs.s.hasClusterKey:
		return nil, cmp.Or(failed, wording.Errorf("{GetConfigForClient gives no RootCAs|there is no --tls-ca}, so that nobody can be trusted"))
	}
	own := c.GetClientCertificate
	c.GetClientCertificate = func(info *tls.CertificateRequestInfo) (cert *tls.Certificate, err error) {
		if own != nil {
			cert, err = own(info)
		} else if cert = chooseCertificate(mine, info.SupportsCertificate, x509.ExtKeyUsageClientAuth); cert == nil {
			cert = new(tls.Certificate) // the other side says that it wants one
		}
		hs.presented = cert
		return cert, err
	}
	if c.ServerName == "" {
		c.ServerName, _, _ = strings.Cut(hostOf(addr), "%") // a certificate has no IPv6 zones
		if hs.s.nameOf != nil && !c.InsecureSkipVerify {
			if name := hs.s.nameOf(addr); name != "" && name != c.ServerName {
				acceptEitherName(c, name, c.ServerName)
			}
		}
	}
	return c, nil
}

// acceptEitherName makes c accept a certificate for either name. Package tls knows one only,
// so its verification is repeated here.
func acceptEitherName(c *tls.Config, name, other string) {
	peer := c.VerifyPeerCertificate
	connection := c.VerifyConnection
	c.ServerName = name
	c.InsecureSkipVerify = true
	c.VerifyPeerCertificate = nil
	c.VerifyConnection = func(state tls.ConnectionState) error {
		theirs := state.PeerCertificates
		o := x509.VerifyOptions{Roots: c.RootCAs, Intermediates: x509.NewCertPool(), CurrentTime: verificationTime(c)}
		var raw [][]byte
		for _, cert := range theirs {
			raw = append(raw, cert.Raw)
			o.Intermediates.AddCert(cert)
		}
		chains, err := theirs[0].Verify(o)
		if err == nil && theirs[0].VerifyHostname(other) != nil {
			err = theirs[0].VerifyHostname(name)
		}
		if err != nil {
			return &tls.CertificateVerificationError{UnverifiedCertificates: theirs, Err: err}
		}
		state.VerifiedChains = chains
		if peer != nil {
			err = peer(raw, chains)
		}
		if err == nil && connection != nil {
			err = connection(state)
		}
		return err
	}
}

// hostOf is the host part of an address, or all of it.
func hostOf(addr string) string {
	if h, _, err := net.SplitHostPort(addr); err == nil {
		return h
	}
	return addr
}
