//go:build system || invariants

package test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const deployment, statefulSet = "deployment", "statefulset"

// A shop is examples/shop, deployed with the manifests in deploy/shop.
type shop struct {
	*cluster
	*ledger
	kind     string
	replicas int
}

// An action is something that people do with kubectl alone.
type action struct {
	name           string
	pods, machines int
	do             func(*shop)
	// only, if set, restricts the action to one kind of workload.
	only string
	// inCI names the kind of workload on which the action runs even without KVTEST_SIZE=torture.
	inCI string
	// disrupts is set if pods crash or all disappear. Other actions must cause no failed call and no unclean pod
	// exit.
	disrupts bool
}

var actions = []action{
	{name: "rollout restart", pods: 3, machines: 4, do: (*shop).restart, inCI: deployment},
	{name: "rollout restart with the default strategy", pods: 8, machines: 12, do: (*shop).restartByDefault},
	{name: "blue-green", pods: 3, machines: 6, do: (*shop).replaceAllAtOnce, only: deployment},
	{name: "a version that crashes, and rollout undo", pods: 3, machines: 4, do: (*shop).crashAndUndo, disrupts: true},
	{name: "drain of each machine", pods: 3, machines: 4, do: (*shop).drainEach},
	{name: "scale up and down", pods: 3, machines: 8, do: (*shop).scaleUpAndDown},
	{name: "scale to zero", pods: 3, machines: 4, do: (*shop).scaleToZero, disrupts: true},
	{name: "delete all pods", pods: 3, machines: 4, do: (*shop).deleteAll, disrupts: true, inCI: statefulSet},
	{name: "delete all pods with machines to spare", pods: 3, machines: 6, do: (*shop).deleteAll, disrupts: true, only: deployment},
}

// testShop runs each action under a ledger of writes, on a Deployment with an archive and on a StatefulSet.
func testShop(t *testing.T, c *controlPlane) {
	t.Parallel()
	g := newGuide(t, "Your own service")
	plain, withArchive := slices.Collect(strings.Lines(g.next())), g.next()
	secret, apply, scale := plain[0], plain[1], plain[2]
	install := map[string]string{
		deployment:  secret + withArchive + scale,
		statefulSet: strings.ReplaceAll(secret+apply+scale, deployment, statefulSet),
	}
	good := buildImage(t, shopDockerfile)
	bad := *good
	bad.crashAfter = time.Minute
	images := map[string]*image{"your-registry/shop:1": good, "your-registry/shop:2": &bad}

	for _, kind := range []string{deployment, statefulSet} {
		for _, a := range actions {
			applies := a.only == "" || a.only == kind
			due := torture || a.inCI == kind
			if !applies || !due {
				continue
			}
			t.Run(kind+"/"+a.name, func(t *testing.T) {
				t.Parallel()
				s := &shop{cluster: newCluster(t, c, a.machines, images), kind: kind}
				s.install(install[kind], a.pods)
				s.run(a)
			})
		}
	}
}

func (s *shop) install(commands string, pods int) {
	if s.kind == deployment {
		s.ask("POST", s.path("persistentvolumeclaims"), document{
			"metadata": document{"name": "shop-archive"},
			"spec":     document{"accessModes": []string{"ReadWriteMany"}, "resources": document{"requests": document{"storage": "10Gi"}}},
		})
	}
	s.follow(commands)
	s.awaitPods(3)
	s.replicas = 3
	if pods != s.replicas {
		s.scale(pods)
	}
	s.ledger = newLedger(s.cluster)
}

func (s *shop) run(a action) {
	s.awaitWrites(30)
	a.do(s)
	s.awaitPods(s.replicas)
	s.awaitWrites(30)
	await(s.t, s.checkOwners)
	s.audit()

	mishaps := s.takeMishaps()
	s.log("%d writes, none lost; %d failed calls; %d containers ended badly", s.writes, len(s.failures), len(mishaps))
	if n := len(s.failures); n > 0 {
		s.log("the first and the last failed call:\n%s\n%s", s.failures[0], s.failures[n-1])
	}
	if !a.disrupts {
		require.Empty(s.t, s.failures)
		require.Empty(s.t, mishaps)
	}
}

// kubectl runs a command, in which SHOP stands for the workload.
func (s *shop) kubectl(arguments string) {
	s.t.Helper()
	s.follow("kubectl " + strings.ReplaceAll(arguments, "SHOP", s.kind+"/shop"))
}

func (s *shop) scale(pods int) {
	s.kubectl(fmt.Sprint("scale SHOP --replicas ", pods))
	s.replicas = pods
	s.awaitPods(pods)
}

func (s *shop) restart() {
	s.kubectl("rollout restart SHOP")
	s.kubectl("rollout status SHOP")
}

// restartByDefault restarts with the default strategy, which allows a Deployment 25% surge and 25% unavailable
// pods. Our StatefulSet already uses its default.
func (s *shop) restartByDefault() {
	if s.kind == deployment {
		s.kubectl(`patch SHOP --patch '{"spec": {"strategy": null}}'`)
	}
	s.restart()
}

// replaceAllAtOnce starts all new pods together, so that the old ones are stopped within moments of each other.
func (s *shop) replaceAllAtOnce() {
	s.kubectl(`patch SHOP --patch '{"spec": {"strategy": {"rollingUpdate": {"maxSurge": "100%"}}}}'`)
	s.restart()
}

// crashAndUndo rolls back at a bad moment: a pod has crashed twice and is in restart backoff.
func (s *shop) crashAndUndo() {
	s.kubectl("set image SHOP shop=your-registry/shop:2")
	s.kubectl("rollout status SHOP")
	await(s.t, func() error {
		waiting, _ := s.count(func(p podState) bool { return p.restarts > 1 && p.container == nil })
		if waiting == 0 {
			return errors.New("no pod has crashed twice")
		}
		return nil
	})
	s.kubectl("rollout undo SHOP")
	s.kubectl("rollout status SHOP")
}

// drainEach drains the machines in turn without pausing, so only the disruption budget slows it down.
func (s *shop) drainEach() {
	for _, machine := range s.machines {
		s.kubectl("drain --delete-emptydir-data " + machine)
		s.kubectl("uncordon " + machine)
	}
}

// scaleUpAndDown restarts the pods between scaling up and down, so that scaling down may remove owners.
func (s *shop) scaleUpAndDown() {
	s.scale(7)
	s.restart()
	s.awaitPods(7)
	s.scale(3)
}

func (s *shop) scaleToZero() {
	s.scale(0)
	s.scale(3)
}

func (s *shop) deleteAll() { s.deletePods("pods --all", s.allPods()...) }
