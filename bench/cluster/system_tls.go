package main

import (
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"math/big"
	"net"
	"time"
)

// tlsSystem is kvstore with TLS between its nodes.
const tlsSystem = "kvstore-tls"

func init() {
	systems[tlsSystem] = system{open: openWithTLS, ours: true}
}

// openWithTLS opens a node with a self-signed certificate. Its key and fields are fixed, so all nodes create the same
// certificate and trust each other.
func openWithTLS(c nodeConfig) (node, error) {
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1),
		IPAddresses:  []net.IP{net.IPv4(127, 0, 0, 1)},
		NotAfter:     time.Date(2100, 1, 1, 0, 0, 0, 0, time.UTC),
	}
	der, err := x509.CreateCertificate(nil, template, template, key.Public(), key)
	if err != nil {
		return nil, err
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, err
	}
	c.tls = &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}, RootCAs: x509.NewCertPool()}
	c.tls.RootCAs.AddCert(cert)
	return openKV(nil)(c)
}
