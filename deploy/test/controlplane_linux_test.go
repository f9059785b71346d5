//go:build system || invariants

package test

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// A controlPlane is the real etcd, API server, controllers and scheduler, on the loopback of the tests.
type controlPlane struct {
	dir, token string
	client     *http.Client
}

const apiServer = "https://127.0.0.1:6443"

// controllers lists the Kubernetes controllers that our manifests need. The others would only cost CPU.
const controllers = "deployment,replicaset,statefulset,job,disruption,endpointslice,nodelifecycle,serviceaccount,persistentvolume-binder,pvc-protection"

// A document is the body of a request to the API server.
type document = map[string]any

// metadata holds the fields common to all Kubernetes objects.
type metadata struct {
	Name, UID                  string
	Labels                     map[string]string
	DeletionGracePeriodSeconds *int
}

func newControlPlane(t *testing.T) *controlPlane {
	need(t, "etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubectl")
	dir := newClone(t)
	shell(t, dir, "deploy/secrets.sh api localhost && echo $(cat api/node/token),tester,1,system:masters >tokens.csv && openssl genrsa -out accounts.key 2048")
	authorities := x509.NewCertPool()
	require.True(t, authorities.AppendCertsFromPEM([]byte(read(t, dir, "api/node/ca.crt"))))
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: authorities}, ForceAttemptHTTP2: true}
	c := &controlPlane{dir: dir, token: strings.TrimSpace(read(t, dir, "api/node/token")), client: &http.Client{Transport: transport}}
	write(t, dir+"/kubeconfig", c.kubeconfig("default"), 0o600)

	run := func(line string) {
		words := strings.Fields(line)
		cmd := exec.Command(words[0], words[1:]...)
		cmd.Dir = dir
		start(t, words[0], cmd)
	}
	run("etcd --data-dir etcd --logger zap --log-level error --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379 --listen-peer-urls http://127.0.0.1:2380")
	run(`kube-apiserver --etcd-servers http://127.0.0.1:2379 --bind-address 127.0.0.1 --advertise-address ` + newNetwork(t).gateway() + `
		--service-cluster-ip-range 10.96.0.0/24 --tls-cert-file api/node/tls.crt --tls-private-key-file api/node/tls.key --token-auth-file tokens.csv
		--service-account-key-file accounts.key --service-account-signing-key-file accounts.key --service-account-issuer https://localhost
		--enable-admission-plugins PodNodeSelector --enable-priority-and-fairness=false`)
	await(t, func() error { return c.call(t.Context(), "GET", "/readyz", nil) })
	// No test loses a machine. The long grace period keeps a stall of the test host from looking like the loss of
	// all machines.
	run("kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0 --node-monitor-grace-period 10m --controllers " + controllers)
	run("kube-scheduler --kubeconfig kubeconfig --leader-elect=false --secure-port 0")
	require.NoError(t, c.call(t.Context(), "POST", "/apis/storage.k8s.io/v1/storageclasses", document{
		"metadata":    document{"name": storageClass, "annotations": document{"storageclass.kubernetes.io/is-default-class": "true"}},
		"provisioner": "example.com/directories",
	}))
	return c
}

func (c *controlPlane) kubeconfig(namespace string) string {
	return fmt.Sprintf(`
clusters: [{name: c, cluster: {server: %q, certificate-authority: %s/api/node/ca.crt}}]
users: [{name: u, user: {token: %q}}]
contexts: [{name: x, context: {cluster: c, user: u, namespace: %s}}]
current-context: x
`, apiServer, c.dir, c.token, namespace)
}

// open sends a request and returns the response body, or an error if the status is not 2xx.
func (c *controlPlane) open(ctx context.Context, method, path string, body document) (io.ReadCloser, error) {
	text, err := json.Marshal(body)
	if err != nil {
		return nil, err
	}
	r, err := http.NewRequestWithContext(ctx, method, apiServer+path, bytes.NewReader(text))
	if err != nil {
		return nil, err
	}
	r.Header.Set("Authorization", "Bearer "+c.token)
	r.Header.Set("Content-Type", "application/json")
	if method == "PATCH" {
		r.Header.Set("Content-Type", "application/strategic-merge-patch+json")
	}
	answer, err := c.client.Do(r)
	if err != nil {
		return nil, err
	}
	if answer.StatusCode >= 300 {
		defer answer.Body.Close()
		reason, _ := io.ReadAll(answer.Body)
		return nil, fmt.Errorf("%s %s: %s: %s", method, path, answer.Status, reason)
	}
	return answer.Body, nil
}

func (c *controlPlane) call(ctx context.Context, method, path string, body document) error {
	answer, err := c.open(ctx, method, path, body)
	if err != nil {
		return err
	}
	defer answer.Close()
	_, err = io.Copy(io.Discard, answer)
	return err
}

// watch calls tell for each object under path and for each later change. It returns when ctx or the stream ends.
func watch[T any](ctx context.Context, c *controlPlane, path string, tell func(object T, gone bool)) error {
	stream, err := c.open(ctx, "GET", path+"?watch=true&resourceVersion=0&timeoutSeconds=86400", nil)
	if err != nil {
		return err
	}
	defer stream.Close()
	for events := json.NewDecoder(stream); ; {
		var event struct {
			Type   string
			Object json.RawMessage
		}
		if err := events.Decode(&event); err != nil {
			return fmt.Errorf("the watch of %s: %w", path, err)
		}
		var object T
		if err := json.Unmarshal(event.Object, &object); err != nil || event.Type == "ERROR" {
			return fmt.Errorf("the watch of %s: %v: %s", path, err, event.Object)
		}
		tell(object, event.Type == "DELETED")
	}
}
