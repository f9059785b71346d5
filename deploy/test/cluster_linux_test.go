//go:build system || invariants

package test

import (
	"fmt"
	"maps"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// A cluster is one test's part of Kubernetes: a namespace whose pods run on dedicated machines, so that tests can
// share a control plane without interfering. It simulates the kubelets, volumes and service network.
type cluster struct {
	*controlPlane
	t         *testing.T
	clone     string
	namespace string
	machines  []string
	network   *network
	images    map[string]*image
	services  services
	running   sync.WaitGroup

	mu      sync.Mutex
	pods    map[string]*pod   // by UID, from their binding until the API server forgets them
	started int               // how many pods there have been
	secrets map[string]secret // by name
	claims  map[string]string // the directory of each claim, by name
	// mishaps describes the containers that ended unexpectedly or did not stop cleanly.
	mishaps []string
}

func newCluster(t *testing.T, c *controlPlane, machines int, images map[string]*image) *cluster {
	k := &cluster{controlPlane: c, t: t, clone: newClone(t), network: newNetwork(t), images: images,
		pods: map[string]*pod{}, secrets: map[string]secret{}, claims: map[string]string{}}
	k.namespace = fmt.Sprint("test", k.network.number)
	t.Cleanup(k.running.Wait)
	t.Cleanup(k.explainFailure)
	write(t, k.clone+"/kubeconfig", c.kubeconfig(k.namespace), 0o600)
	k.ask("POST", "/api/v1/namespaces", document{"metadata": document{
		"name":        k.namespace,
		"labels":      document{"pod-security.kubernetes.io/warn": "restricted"},
		"annotations": document{"scheduler.alpha.kubernetes.io/node-selector": k.ownMachines()},
	}})
	for i := range machines {
		k.register(fmt.Sprint(k.namespace, "-machine", i))
	}
	await(t, func() error { return c.call(t.Context(), "GET", k.path("serviceaccounts/default"), nil) })
	k.background(k.renewLeases)
	k.background(k.serveNames)
	k.background(func() error { return watch(t.Context(), c, k.path("secrets"), k.noteSecret) })
	k.background(func() error { return watch(t.Context(), c, k.path("persistentvolumeclaims"), k.provision) })
	k.background(func() error { return watch(t.Context(), c, k.path("pods"), k.notePod) })
	k.background(func() error {
		return watch(t.Context(), c, "/apis/discovery.k8s.io/v1/namespaces/"+k.namespace+"/endpointslices", k.services.note)
	})
	return k
}

// ownMachines returns a label selector for this cluster's machines.
func (k *cluster) ownMachines() string { return "test=" + k.namespace }

func (k *cluster) path(rest string) string { return "/api/v1/namespaces/" + k.namespace + "/" + rest }

// background runs a part of the platform, which may fail only because the test has ended.
func (k *cluster) background(part func() error) {
	k.running.Go(func() { k.expect(part()) })
}

func (k *cluster) expect(err error) {
	if err != nil && k.t.Context().Err() == nil {
		k.t.Error(err)
	}
}

// ask sends a request that must succeed. Any goroutine may call it.
func (k *cluster) ask(method, path string, body document) {
	k.expect(k.call(k.t.Context(), method, path, body))
}

func (k *cluster) log(format string, a ...any) {
	k.t.Helper()
	k.t.Log(time.Now().Format("15:04:05.0"), fmt.Sprintf(format, a...))
}

// follow runs a block of commands and returns the output of the last command. It emulates 'kubectl exec' and
// 'kubectl logs', which the API server would forward to a real kubelet.
func (k *cluster) follow(block string) (text string) {
	for line := range strings.Lines(block) {
		k.log("$ %s", strings.TrimSpace(line))
		if words := strings.Fields(line); strings.HasPrefix(line, "kubectl exec ") && words[3] == "--" {
			text = succeed(k.t, k.container(words[2]).exec(words[4:]...), patience)
			continue
		}
		if words := strings.Fields(line); strings.HasPrefix(line, "kubectl logs ") {
			line = strings.Replace(line, "kubectl logs "+words[2], "cat "+k.container(words[2]).log, 1)
		}
		line = strings.ReplaceAll(line, "kubectl apply", "kubectl apply --validate=strict --warnings-as-errors")
		line = strings.ReplaceAll(line, ".default.svc", "."+k.namespace+".svc")
		text = succeed(k.t, k.command(line), 2*patience)
	}
	return text
}

// deletePods runs 'kubectl delete' with the arguments, and waits until the given pods are gone. kubectl cannot
// do the waiting: version 1.34 never returns if a StatefulSet reuses a pod's name just as it begins to watch that name.
func (k *cluster) deletePods(arguments string, pods ...*pod) {
	k.t.Helper()
	k.follow("kubectl delete --wait=false " + arguments)
	await(k.t, func() error {
		for _, p := range k.allPods() {
			if slices.Contains(pods, p) {
				return fmt.Errorf("the deleted pod %s still exists", p.Metadata.Name)
			}
		}
		return nil
	})
}

func (k *cluster) command(line string) *exec.Cmd {
	cmd := exec.Command("sh", "-c", line)
	cmd.Dir = k.clone
	cmd.Env = append(os.Environ(), "KUBECONFIG="+k.clone+"/kubeconfig", "HOME="+k.dir)
	return cmd
}

// explainFailure logs what Kubernetes knows, if the test has failed.
func (k *cluster) explainFailure() {
	if k.t.Failed() {
		text, err := output(k.command("kubectl get pods,events -o wide; kubectl get nodes --selector "+k.ownMachines()), patience)
		k.t.Logf("the state of Kubernetes (%v):\n%s", err, text)
	}
}

func (k *cluster) allPods() []*pod {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.Collect(maps.Values(k.pods))
}

// pod returns the named pod, and fails the test if there is none.
func (k *cluster) pod(name string) *pod {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, p := range k.pods {
		if p.Metadata.Name == name {
			return p
		}
	}
	require.FailNow(k.t, "there is no pod "+name)
	return nil
}

func (k *cluster) container(name string) *container { return k.pod(name).current().container }

// count returns the number of pods that match the predicate, and the total number.
func (k *cluster) count(is func(podState) bool) (such, all int) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, p := range k.pods {
		if is(p.current()) {
			such++
		}
	}
	return such, len(k.pods)
}

// awaitPods waits until exactly the given number of pods exist, all ready and none being deleted.
func (k *cluster) awaitPods(want int) {
	k.t.Helper()
	await(k.t, func() error {
		ready, all := k.count(func(s podState) bool { return s.ready && !s.deleted })
		if ready != want || all != want {
			return fmt.Errorf("%d of %d pods are ready, not %d", ready, all, want)
		}
		return nil
	})
}

func (k *cluster) noteMishap(mishap string) {
	k.log("%s", mishap)
	k.mu.Lock()
	defer k.mu.Unlock()
	k.mishaps = append(k.mishaps, mishap)
}

// takeMishaps returns and clears the recorded container failures.
func (k *cluster) takeMishaps() []string {
	k.mu.Lock()
	defer k.mu.Unlock()
	mishaps := k.mishaps
	k.mishaps = nil
	return mishaps
}
