//go:build system || invariants

package test

import (
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestKubernetes has the real controllers act on our files.
func TestKubernetes(t *testing.T) {
	t.Parallel()
	c := newControlPlane(t)
	t.Run("kvctl", func(t *testing.T) { testNodes(t, c) })
	t.Run("shop", func(t *testing.T) { testShop(t, c) })
	t.Run("notes", func(t *testing.T) { testNotes(t, c) })
}

// testNodes runs kubernetes.yaml, with the commands of the README.
func testNodes(t *testing.T, c *controlPlane) {
	t.Parallel()
	g := newGuide(t, "Kubernetes")
	install, restart, grow, shrink, remove := g.next(), g.next(), g.next(), g.next(), g.next()
	images := map[string]*image{"your-registry/kvstore:1": buildImage(t, kvctlDockerfile)}
	begin := func(t *testing.T) (*cluster, *load) {
		t.Parallel()
		k := newCluster(t, c, 4, images)
		t.Cleanup(func() { require.Empty(t, k.takeMishaps()) })
		k.follow(install)
		l := newLoad(t, k.clone+"/deploy/secrets/node", "kvstore", func() []string { return k.services.route("kvstore", "https") })
		await(t, l.put)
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
		left := k.pod("kvstore-3")
		require.Error(t, left.probe(t.Context(), left.spec().ReadinessProbe), "the service would go on leading to it")
		k.follow(scale)
		k.awaitPods(3)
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
		k.awaitPods(3)
		await(t, func() error {
			text, _ := output(k.container("kvstore-0").exec("kvctl", "status"), patience)
			if !strings.Contains(text, "kvctl remove kvstore-3") {
				return fmt.Errorf("the status does not say what helps: %s", text)
			}
			return nil
		})
		k.follow(remove)
		l.check(3)

		k.follow("kubectl scale statefulset/kvstore --replicas 0")
		k.awaitPods(0)
		k.follow("kubectl scale statefulset/kvstore --replicas 3")
		k.follow("kubectl rollout status statefulset/kvstore")
		l.check(3)
	})

	// The first pod is the one that other systems take for the founder of a new cluster.
	t.Run("a lost volume", func(t *testing.T) {
		k, l := begin(t)
		k.follow("kubectl exec kvstore-0 -- kvctl put a b")
		l.resumeBriefly()
		k.follow("kubectl cordon --selector " + k.ownMachines())
		k.deletePods("persistentvolumeclaim/data-kvstore-0 pod/kvstore-0", k.pod("kvstore-0"))

		// While it is gone, the hook of another pod holds out.
		hook := k.container("kvstore-1").exec(append(k.pod("kvstore-1").spec().Lifecycle.PreStop.Exec.Command, "--timeout", "3s")...)
		text, _ := output(hook, patience)
		require.Equal(t, 4, hook.ProcessState.ExitCode(), text)

		k.follow("kubectl uncordon --selector " + k.ownMachines())
		k.awaitPods(3)
		require.Contains(t, k.follow("kubectl exec kvstore-0 -- kvctl get a --level one"), "b")
		l.check(3)

		// Without a majority a node is not ready, and is not restarted for that.
		for _, name := range []string{"kvstore-1", "kvstore-2"} {
			require.NoError(t, k.container(name).cmd.Process.Signal(syscall.SIGSTOP))
		}
		alone := k.pod("kvstore-0")
		await(t, func() error {
			if alone.probe(t.Context(), alone.spec().ReadinessProbe) == nil {
				return errors.New("kvstore-0 is still ready")
			}
			return nil
		})
		await(t, func() error { return alone.probe(t.Context(), alone.spec().LivenessProbe) })
	})
}
