package main

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
)

// writeNamelessCertificate writes a file with a self-signed certificate that has only a common name, and its key.
func writeNamelessCertificate(t *testing.T) (file string) {
	public, private, _ := ed25519.GenerateKey(nil)
	c := &x509.Certificate{NotAfter: time.Now().Add(time.Hour)}
	c.Subject.CommonName = "redis"
	cert, err := x509.CreateCertificate(rand.Reader, c, c, public, private)
	require.NoError(t, err)
	key, err := x509.MarshalPKCS8PrivateKey(private)
	require.NoError(t, err)
	text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert})
	text = append(text, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})...)
	file = filepath.Join(t.TempDir(), "redis.pem")
	require.NoError(t, os.WriteFile(file, text, 0o600))
	return file
}

func TestRedisCertificateWithoutNames(t *testing.T) {
	t.Parallel()
	const skip = "--redis-tls-skip-name"
	own := writeNamelessCertificate(t)
	addr, err := freeAddr()
	require.NoError(t, err)
	redisDo(t, startRedis(t, "--tls-port", addr, "--tls-cert-file", own, "--tls-key-file", own, "--tls-auth-clients", "no"), "ping")
	db := listeningNode(t, kvstore.LastWriterWins)
	url := "rediss://" + addr
	require.Contains(t, runTransfer(t, db, exitDenied, "import", url, "--redis-tls-ca", own), skip)
	runTransfer(t, db, 0, "import", url, "--redis-tls-ca", own, skip)
	runTransfer(t, db, exitDenied, "import", url, "--redis-tls-ca", writeNamelessCertificate(t), skip)
	runTransfer(t, db, exitInvalid, "import", url, skip)
}
