package service

import (
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMetricsOfTheProcess(t *testing.T) {
	setEnv(t, "LISTEN=127.0.0.1:0", "ADMIN_TOKEN="+adminToken, "TLS_CA=crt", "TLS_CERT=crt", "TLS_KEY=key", "CLIENT_CA=client-ca")
	// The test server only lends its certificate, which is its own CA.
	lender := httptest.NewTLSServer(nil)
	lender.Close()
	key, err := x509.MarshalPKCS8PrivateKey(lender.TLS.Certificates[0].PrivateKey)
	require.NoError(t, err)
	certificate := &pem.Block{Type: "CERTIFICATE", Bytes: lender.Certificate().Raw}
	for file, block := range map[string]*pem.Block{"crt": certificate, "client-ca": certificate, "key": {Type: "PRIVATE KEY", Bytes: key}} {
		require.NoError(t, os.WriteFile(file, pem.EncodeToMemory(block), 0o600))
	}
	page := launchReady(t, quiet(), echoPath).expect("/metrics", adminToken, http.StatusOK)
	require.Contains(t, page, "\ngo_goroutines ")
	for _, use := range []string{"node", "authority", "client authority"} {
		require.Contains(t, page, fmt.Sprintf("kvstore_certificate_expiry_timestamp_seconds{use=%q} %d\n", use, lender.Certificate().NotAfter.Unix()))
	}
}
