package transport

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
)

// CheckTLS returns an error if nodes that use c could not connect to each other, or if outsiders could connect. The
// error suggests a fix. Set hasClusterKey if the nodes also have a ClusterKey, which keeps outsiders out regardless
// of their certificates.
func CheckTLS(c *tls.Config, hasClusterKey bool) error {
	if c.MaxVersion != 0 && c.MaxVersion < tls.VersionTLS13 {
		return errors.New("MaxVersion is below TLS 1.3, which nodes use with each other; leave it out")
	}
	for i := range c.Certificates {
		switch cert := &c.Certificates[i]; {
		case leafCertificate(cert) == nil:
			return fmt.Errorf("certificate %d of Certificates is empty or damaged; check the error from tls.LoadX509KeyPair", i)
		case cert.PrivateKey == nil:
			return fmt.Errorf("certificate %d of Certificates has no PrivateKey; load it with tls.LoadX509KeyPair", i)
		}
	}
	if len(c.Certificates) == 0 && c.GetCertificate == nil && c.GetConfigForClient == nil {
		if c.GetClientCertificate != nil {
			return errors.New("GetClientCertificate returns a certificate for dialing, but there is none for accepted connections; " +
				"add GetCertificate, which serves both directions")
		}
		return errors.New("there is no certificate, and the other nodes require one; " +
			"add Certificates: []tls.Certificate{cert}, or GetCertificate if it is renewed")
	}
	for _, pool := range []struct {
		name string
		*x509.CertPool
	}{{"RootCAs", c.RootCAs}, {"ClientCAs", c.ClientCAs}} {
		if pool.CertPool != nil && pool.Equal(x509.NewCertPool()) {
			return fmt.Errorf("%s is empty, so nobody could connect; check the result of AppendCertsFromPEM", pool.name)
		}
	}
	if hasVerifyCallback(c) || hasClusterKey {
		return nil
	}
	const whom = " or VerifyConnection, to say who is a member, or Options.ClusterKey"
	switch {
	case c.InsecureSkipVerify:
		return errors.New("InsecureSkipVerify lets this node talk to anybody; leave it out, or add VerifyPeerCertificate" + whom)
	case c.RootCAs == nil && c.ClientCAs == nil && c.GetConfigForClient == nil:
		return errors.New("there is no private CA, so anybody with a certificate from a public one could join; " +
			"add RootCAs: pool, with the authority that signs the certificates of the nodes," + whom)
	}
	return nil
}
