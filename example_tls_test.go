package kvstore_test

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"log"
	"os"
	"path/filepath"

	"example.com/kvstore"
)

// nodeTLS returns the TLS configuration for a node whose certificate, key and CA are in dir. The files are read for
// each new connection, so renewals take effect immediately.
func nodeTLS(dir string) *tls.Config {
	return &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
		cert, err := tls.LoadX509KeyPair(filepath.Join(dir, "tls.crt"), filepath.Join(dir, "tls.key"))
		if err != nil {
			return nil, err
		}
		pem, err := os.ReadFile(filepath.Join(dir, "ca.crt"))
		if err != nil {
			return nil, err
		}
		authorities := x509.NewCertPool()
		if !authorities.AppendCertsFromPEM(pem) {
			return nil, errors.New("ca.crt holds no certificate")
		}
		return &tls.Config{Certificates: []tls.Certificate{cert}, RootCAs: authorities}, nil
	}}
}

// In this example, nodes authenticate with certificates that another program renews on disk.
func ExampleOptions_tLS() {
	db, err := kvstore.Open("data", &kvstore.Options{
		NodeID:    "kv-0",
		Listen:    ":7000",
		Advertise: "kv-0.kv.example.com:7000", // must match a name in the certificate
		Seeds:     []string{"kv-0.kv.example.com:7000", "kv-1.kv.example.com:7000", "kv-2.kv.example.com:7000"},
		Expect:    3, // All three nodes use the same Seeds and Expect.
		TLS:       nodeTLS("/etc/kvstore/tls"),
	})
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
}
