package test

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestKubernetes(t *testing.T) {
	t.Parallel()
	g := newGuide(t, "Kubernetes")
	install, restart, grow, shrink, remove := g.next(), g.next(), g.next(), g.next(), g.next()
	begin := func(t *testing.T) (*cluster, *load) {
		t.Parallel()
		k := newCluster(t)
		k.follow(install)
		l := newLoad(t, k.dir+"/deploy/secrets/node", "kvstore", k.endpoint)
		require.NoError(t, l.put())
		return k, l
	}

	t.Run("a rolling restart", func(t *testing.T) {
		k, l := begin(t)
		l.resume()
		k.follow(restart)
		l.check(3)
	})

	t.Run("scaling down, and up with the old volume", func(t *testing.T) {
		k, l := begin(t)
		k.follow(grow)
		l.check(4)
		l.resumeBriefly()
		leave, scale, _ := strings.Cut(shrink, "\n")
		k.follow(leave)
		require.Error(t, k.probe(k.pods["kvstore-3"], k.spec().ReadinessProbe), "the service would go on leading to it")
		k.follow(scale)
		l.check(3)
		l.resumeBriefly()
		k.follow(grow)
		l.check(4)
	})

	t.Run("scaling down without leaving, and to nothing", func(t *testing.T) {
		k, l := begin(t)
		k.follow(grow)
		l.check(4)
		l.resumeBriefly()
		k.follow("kubectl scale statefulset/kvstore --replicas 3")
		await(t, func() error {
			text, _ := output(k.pods["kvstore-0"].exec("kvctl", "status"), patience)
			if !strings.Contains(text, "kvctl remove kvstore-3") {
				return fmt.Errorf("the status does not say what helps: %s", text)
			}
			return nil
		})
		k.follow(remove)
		l.check(3)

		k.follow("kubectl scale statefulset/kvstore --replicas 0")
		k.follow("kubectl scale statefulset/kvstore --replicas 3")
		k.follow("kubectl rollout status statefulset/kvstore")
		l.check(3)
	})

	// The first pod is the one that other systems take for the founder of a new cluster.
	t.Run("a lost volume", func(t *testing.T) {
		k, l := begin(t)
		k.follow("kubectl exec kvstore-0 -- kvctl put a b")
		l.resumeBriefly()
		require.NoError(t, k.delete("kvstore-0"))
		delete(k.claims, "kvstore-0")

		// While it is gone, the hook of another pod holds out.
		hook := k.pods["kvstore-1"].exec(append(k.spec().Lifecycle.PreStop.Exec.Command, "--timeout", "3s")...)
		text, _ := output(hook, patience)
		require.Equal(t, 4, hook.ProcessState.ExitCode(), text)

		k.create("kvstore-0")
		k.follow("kubectl rollout status statefulset/kvstore")
		require.Contains(t, k.follow("kubectl exec kvstore-0 -- kvctl get a --level one"), "b")
		l.check(3)

		// Without a majority a node is not ready, and is not restarted for that.
		for _, name := range []string{"kvstore-1", "kvstore-2"} {
			require.NoError(t, k.pods[name].cmd.Process.Signal(syscall.SIGSTOP))
		}
		await(t, func() error {
			if k.probe(k.pods["kvstore-0"], k.spec().ReadinessProbe) == nil {
				return errors.New("kvstore-0 is still ready")
			}
			return nil
		})
		await(t, func() error { return k.probe(k.pods["kvstore-0"], k.spec().LivenessProbe) })
	})

	t.Run("an API server takes the file", func(t *testing.T) {
		need(t, "curl", "etcd", "kube-apiserver", "kubectl")
		t.Parallel()
		applyForReal(t, install)
	})
}

// applyForReal gives the file to an API server, which has no machines to run pods on.
func applyForReal(t *testing.T, install string) {
	dir, h := newClone(t), newNetwork(t).plug(2)
	inside := func(line string) *exec.Cmd {
		cmd := exec.Command("nsenter", "--net=/run/netns/"+h.namespace, "sh", "-c", "exec "+line)
		cmd.Dir, cmd.Env = dir, append(os.Environ(), "KUBECONFIG="+dir+"/kubeconfig", "HOME="+dir)
		return cmd
	}
	shell(t, dir, "deploy/secrets.sh api localhost && echo $(cat api/node/token),tester,1,system:masters >tokens.csv && openssl genrsa -out accounts.key 2048")
	write(t, dir+"/kubeconfig", `
clusters: [{name: c, cluster: {server: "https://127.0.0.1:6443", certificate-authority: api/node/ca.crt}}]
users: [{name: u, user: {tokenFile: api/node/token}}]
contexts: [{name: x, context: {cluster: c, user: u}}]
current-context: x
`, 0o600)
	start(t, "etcd", inside("etcd --data-dir etcd --log-level error --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379 --listen-peer-urls http://127.0.0.1:2380"))
	start(t, "kube-apiserver", inside("kube-apiserver --etcd-servers http://127.0.0.1:2379 --bind-address 127.0.0.1 --advertise-address "+h.addr+
		" --service-cluster-ip-range 10.96.0.0/24 --tls-cert-file api/node/tls.crt --tls-private-key-file api/node/tls.key --token-auth-file tokens.csv"+
		" --service-account-key-file accounts.key --service-account-signing-key-file accounts.key --service-account-issuer https://localhost"))
	// curl asks first, since each start of kubectl takes much CPU.
	for _, line := range []string{
		`curl -fsS --cacert api/node/ca.crt -H "Authorization: Bearer $(cat api/node/token)" https://127.0.0.1:6443/readyz`,
		"kubectl label --overwrite namespace default pod-security.kubernetes.io/warn=restricted",
	} {
		await(t, func() error { return try(inside(line)) })
	}
	before, _, _ := strings.Cut(install, "kubectl rollout")
	shop := newGuide(t, "Your own service").next()
	for line := range strings.Lines(before + "kubectl apply -f deploy/shop/statefulset.yaml\n" + shop) {
		line = strings.Replace(line, "kubectl apply", "kubectl apply --validate=strict --warnings-as-errors", 1)
		succeed(t, inside(line), patience)
	}
}
