package main

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/launch"
)

const rotationToken = "the token of the clients"

// TestClusterKeyRotation runs the manual's commands while callers write and read.
func TestClusterKeyRotation(t *testing.T) {
	rolls := commandsOfSection(t, "security.md", "### Cluster key rotation")
	require.Len(t, rolls, 3)
	waits := commandsOfSection(t, "operations.md", "## Rolling restart")
	require.Len(t, waits, 2)
	for _, test := range []struct {
		name, release string
		hasTLS        bool
	}{
		{name: "plain"},
		{name: "TLS", hasTLS: true},
		{name: "plain from 0.11.0", release: "0.11.0"},
		{name: "TLS from 0.11.0", release: "0.11.0", hasTLS: true},
	} {
		t.Run(test.name, func(t *testing.T) {
			program := "kvctl"
			if test.release != "" {
				program = launch.BuildReleasedKvctl(t, test.release)
			}
			p, clientEnv := newPlatformWithKeys(t, test.hasTLS)
			oldCommand := []string{program, "serve", "--config", "node.yaml", "--cluster-key-file", "old.key"}
			p.serve = oldCommand
			p.start(p.pods...)
			wait := func(command string, at, subject *pod) {
				words := strings.Fields(strings.ReplaceAll(command, "n2", subject.name))
				cmd := exec.CommandContext(t.Context(), words[0], words[1:]...)
				cmd.Env = append([]string{"KVSTORE_ADDR=" + at.listen, "KVSTORE_TIMEOUT=1m"}, clientEnv...)
				output, err := cmd.CombinedOutput()
				require.NoError(t, err, "%s: %s", command, output)
			}
			p.underLoad(func() {
				for _, roll := range rolls {
					p.serve = strings.Fields(roll)
					for i, pod := range p.pods {
						other := p.pods[(i+1)%len(p.pods)]
						wait(waits[0], other, pod)
						p.stop(syscall.SIGTERM, pod)
						p.start(pod)
						wait(waits[1], other, pod)
					}
				}
			})

			stale := p.pods[0]
			p.stop(syscall.SIGTERM, stale)
			p.serve = oldCommand
			p.launch(stale)
			p.await("the old key to be refused", func() bool {
				log, err := os.ReadFile(stale.process.LogFile)
				return err == nil && strings.Contains(string(log), "the cluster keys differ")
			})
		})
	}
}

// commandsOfSection returns the kvctl commands in the first shell block after a heading of the manual.
func commandsOfSection(t *testing.T, page, heading string) []string {
	block := regexp.MustCompile("(?s)\n" + heading + "\n.*?```sh\n(.*?)```").FindStringSubmatch(readPage(t, page))
	require.NotNil(t, block, "docs/%s has no commands under %q", page, heading)
	return regexp.MustCompile(`(?m)^kvctl .*`).FindAllString(block[1], -1)
}

// newPlatformWithKeys returns three pods that have not started, with the files that the manual's commands name. It also
// returns the variables with which kvctl reaches them.
func newPlatformWithKeys(t *testing.T, hasTLS bool) (p *platform, clientEnv []string) {
	p = &platform{t: t, dir: t.TempDir(), env: []string{"KVSTORE_OWNERS=", "KVSTORE_PARTITIONS=16", "KVSTORE_MEMORY_BYTES=32MiB"}}
	p.create(3)
	files := map[string]string{
		"old.key":   "the old key of the cluster\n",
		"new.key":   "the new key of the cluster\n",
		"node.yaml": "token: " + rotationToken + "\nadmin-token: the token of the administrators\n",
	}
	clientEnv = []string{"KVSTORE_TOKEN=" + rotationToken}
	transport := &http.Transport{MaxIdleConnsPerHost: 8}
	if hasTLS {
		files["tls.crt"], files["tls.key"] = certificateForPods(t, p.pods)
		files["node.yaml"] += "tls-ca: tls.crt\ntls-cert: tls.crt\ntls-key: tls.key\n"
		clientEnv = append(clientEnv, "KVSTORE_TLS_CA="+filepath.Join(p.dir, "tls.crt"))
		transport.TLSClientConfig = &tls.Config{RootCAs: x509.NewCertPool()}
		transport.TLSClientConfig.RootCAs.AppendCertsFromPEM([]byte(files["tls.crt"]))
	}
	for name, content := range files {
		require.NoError(t, os.WriteFile(filepath.Join(p.dir, name), []byte(content), 0o600))
	}
	p.client = http.Client{Timeout: patience, Transport: authenticatingTransport{transport, hasTLS}}
	return p, clientEnv
}

// An authenticatingTransport adds the token to the platform's requests, and sends them over TLS if the pods need it.
type authenticatingTransport struct {
	next   http.RoundTripper
	hasTLS bool
}

func (a authenticatingTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.Header.Set("Authorization", "Bearer "+rotationToken)
	if a.hasTLS {
		r.URL.Scheme = "https"
	}
	return a.next.RoundTrip(r)
}

// certificateForPods returns a certificate that is its own authority, and its key, in PEM.
func certificateForPods(t *testing.T, pods []*pod) (cert, key string) {
	template := &x509.Certificate{NotBefore: time.Now().Add(-2 * time.Hour), NotAfter: time.Now().Add(time.Hour)}
	template.Subject.CommonName = "pods"
	for _, pod := range pods {
		for _, addr := range []string{pod.listen, pod.http} {
			host, _, err := net.SplitHostPort(addr)
			require.NoError(t, err)
			template.IPAddresses = append(template.IPAddresses, net.ParseIP(host))
		}
	}
	public, private, err := ed25519.GenerateKey(nil)
	require.NoError(t, err)
	certDER, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	require.NoError(t, err)
	keyDER, err := x509.MarshalPKCS8PrivateKey(private)
	require.NoError(t, err)
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certDER})),
		string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER}))
}
