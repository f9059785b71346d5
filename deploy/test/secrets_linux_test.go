//go:build system || invariants

package test

import (
	"crypto/tls"
	"crypto/x509"
	"os"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSecrets(t *testing.T) {
	t.Parallel()
	dir, script := newDir(t), repository+"/deploy/secrets.sh"
	lasting := "cd s && cat ca.key node/ca.crt node/tls.key node/cluster-key node/token node/admin-token node/metrics-token node/grants.yaml"
	must(t, script, dir+"/s", "kv1")
	before := shell(t, dir, lasting)
	require.Equal(t, "700\n", must(t, "stat", "-c", "%a", dir+"/s"))

	must(t, script, dir+"/s", "kv1", "192.0.2.7", "2001:db8::7", "*.example.com")
	require.Equal(t, before, shell(t, dir, lasting))
	pair, err := tls.LoadX509KeyPair(dir+"/s/node/tls.crt", dir+"/s/node/tls.key")
	require.NoError(t, err)
	for _, name := range []string{"127.0.0.1", "kv1", "192.0.2.7", "2001:db8::7", "kv4.example.com"} {
		require.NoError(t, pair.Leaf.VerifyHostname(name))
	}

	// A mistake, such as a lost key of the authority, leaves the certificate as it is.
	certificate := read(t, dir, "s/node/tls.crt")
	must(t, "rm", dir+"/s/ca.key")
	for advice, args := range map[string][]string{
		"usage":              {dir + "/s"},
		"without a port":     {dir + "/s", "kv1:7470"},
		"argument of its":    {dir + "/s", "kv1,kv2"},
		"holds other files":  {dir, "kv1"},
		"ca.key is not here": {dir + "/s", "kv1"},
	} {
		text, err := output(exec.Command(script, args...), patience)
		require.Error(t, err)
		require.Contains(t, text, advice)
	}
	require.Equal(t, certificate, read(t, dir, "s/node/tls.crt"))
}

// LibreSSL, the openssl of macOS, is only imitated: by its version, and by the keys that it makes.
func TestSecretsAfterLibreSSL(t *testing.T) {
	t.Parallel()
	dir, script := newDir(t), repository+"/deploy/secrets.sh"
	require.NoError(t, os.WriteFile(dir+"/openssl", []byte("#!/bin/sh\necho LibreSSL 3.3.6\n"), 0o755))
	cmd := exec.Command(script, dir+"/s", "kv1")
	cmd.Env = append(os.Environ(), "PATH="+dir+":"+os.Getenv("PATH"))
	text, err := output(cmd, patience)
	require.Error(t, err)
	require.Contains(t, text, "needs OpenSSL 3, and openssl is LibreSSL 3.3.6")
	require.NoDirExists(t, dir+"/s")

	shell(t, dir, `mkdir -p s/node && cd s && for key in ca.key node/tls.key; do
		openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -pkeyopt ec_param_enc:explicit -out $key
	done && openssl req -x509 -key ca.key -subj /CN=old -out node/ca.crt`)
	must(t, script, dir+"/s", "kv1")
	pair, err := tls.LoadX509KeyPair(dir+"/s/node/tls.crt", dir+"/s/node/tls.key")
	require.NoError(t, err)
	roots := x509.NewCertPool()
	require.True(t, roots.AppendCertsFromPEM([]byte(read(t, dir, "s/node/ca.crt"))))
	_, err = pair.Leaf.Verify(x509.VerifyOptions{Roots: roots, DNSName: "kv1"})
	require.NoError(t, err)
}
