package main

import (
	"crypto/tls"
	"crypto/x509"
	"os"

	"github.com/spf13/pflag"
)

// tlsFiles name the certificate of a node or a client, and the authorities of the nodes.
type tlsFiles struct{ cert, key, ca string }

func (t *tlsFiles) addFlags(f *pflag.FlagSet) {
	f.StringVar(&t.ca, "tls-ca", "", "the PEM `file` of the authorities that sign the nodes' certificates")
	f.StringVar(&t.cert, "tls-cert", "", "the PEM `file` of the own certificate")
	f.StringVar(&t.key, "tls-key", "", "the PEM `file` of its private key")
}

// read gives nil if no file is named.
func (t tlsFiles) read() (*tls.Config, error) {
	if t == (tlsFiles{}) {
		return nil, nil
	}
	authorities, err := readAuthorities(t.ca)
	config := &tls.Config{RootCAs: authorities}
	if err != nil || t.cert == "" && t.key == "" {
		return config, err
	}
	cert, err := tls.LoadX509KeyPair(t.cert, t.key)
	if err != nil {
		return nil, usagef("--tls-cert and --tls-key must name a certificate and its key: %v", err)
	}
	config.Certificates = []tls.Certificate{cert}
	return config, nil
}

// forNode reads the files for each connection, so that a renewal needs no restart.
func (t tlsFiles) forNode() *tls.Config {
	if t == (tlsFiles{}) {
		return nil
	}
	return &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) { return t.read() }}
}

// gatewayTLS is forNode for the HTTP and Redis ports. These ask for the token if there is one,
// and otherwise for a certificate.
func (c *config) gatewayTLS() *tls.Config {
	if c.node.TLS == nil {
		return nil
	}
	config := &tls.Config{GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
		cert, err := tls.LoadX509KeyPair(c.tls.cert, c.tls.key)
		return &cert, err
	}}
	if c.node.ClientCAs != nil && c.node.ClientToken == "" {
		config.ClientCAs, config.ClientAuth = c.node.ClientCAs, tls.RequireAndVerifyClientCert
	}
	return config
}

func readAuthorities(file string) (*x509.CertPool, error) {
	if file == "" {
		return nil, nil
	}
	pem, err := os.ReadFile(file)
	if err != nil {
		return nil, usagef("%v", err)
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(pem) {
		return nil, usagef("%s holds no certificate in PEM", file)
	}
	return pool, nil
}
