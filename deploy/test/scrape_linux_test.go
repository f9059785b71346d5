//go:build system || invariants

package test

import (
	"fmt"
	"maps"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"
)

// Debian's promtool is built without the discovery of Kubernetes. So this test reads that part of shop/prometheus.yml
// itself, and gives promtool the job with static targets in its place. Nothing is scraped.
func TestPrometheusFindsTheShop(t *testing.T) {
	need(t, "promtool")
	var config document
	decode(t, read(t, repository, "deploy/shop/prometheus.yml"), &config)
	job := config["scrape_configs"].([]any)[0].(document)
	selector := selectorOf(t, job["kubernetes_sd_configs"])
	var targets []document
	for i, pod := range []struct{ manifest, name, phase string }{
		{"statefulset.yaml", "shop-0", "Running"},
		{"deployment.yaml", "shop-abc", "Running"},
		{"deployment.yaml", "shop-evicted", "Failed"},
		{"rehearsal.yaml", "shop-rehearsal", "Running"},
		{"check.yaml", "shop-check", "Running"},
	} {
		labels, ports := templateOf(t, pod.manifest)
		key, value, _ := strings.Cut(selector, "=")
		if labels[key] != value {
			continue
		}
		ports["sidecar"] = 9000
		for name, port := range ports {
			targets = append(targets, document{"targets": []string{fmt.Sprintf("127.0.0.%d:%d", i+1, port)}, "labels": document{
				"__meta_kubernetes_pod_name":                pod.name,
				"__meta_kubernetes_pod_phase":               pod.phase,
				"__meta_kubernetes_pod_ready":               "false",
				"__meta_kubernetes_pod_container_port_name": name,
			}})
		}
	}
	delete(job, "kubernetes_sd_configs")
	job["static_configs"] = targets

	dir := newDir(t)
	text, err := yaml.Marshal(config)
	require.NoError(t, err)
	write(t, dir+"/prometheus.yml", string(text), 0o600)
	write(t, dir+"/alerts.yml", read(t, repository, "contrib/monitoring/alerts.yml"), 0o600)
	write(t, dir+"/shop/token", "a token", 0o600)
	must(t, "promtool", "check", "config", dir+"/prometheus.yml")

	// promtool tells what it has found when its time is up, which on a busy machine may be nothing.
	var found []struct{ Labels map[string]string }
	await(t, func() error {
		said, err := exec.Command("promtool", "check", "service-discovery", "--timeout=1s", dir+"/prometheus.yml", "shop").Output()
		require.NoError(t, err, "%s", said)
		decode(t, string(said), &found)
		if len(found) < len(targets) {
			return fmt.Errorf("promtool has found only %s", said)
		}
		return nil
	})
	kept := map[string]bool{}
	for _, target := range found {
		if l := target.Labels; len(l) > 0 {
			kept[l["instance"]+" "+l["__address__"]+l["__metrics_path__"]] = true
		}
	}
	require.Equal(t, []string{"shop-0 127.0.0.1:8081/metrics", "shop-abc 127.0.0.2:8081/metrics"}, slices.Sorted(maps.Keys(kept)))
}

// selectorOf gives the label by which a job's kubernetes_sd_configs select pods. They must have no other field than these.
func selectorOf(t *testing.T, configs any) string {
	var all []struct {
		Role       string
		Namespaces struct{ Names []string }
		Selectors  []struct{ Role, Label string }
	}
	text, err := yaml.Marshal(configs)
	require.NoError(t, err)
	strict := yaml.NewDecoder(strings.NewReader(string(text)))
	strict.KnownFields(true)
	require.NoError(t, strict.Decode(&all))
	require.Len(t, all, 1)
	require.Len(t, all[0].Selectors, 1)
	require.Equal(t, []string{"pod", "pod"}, []string{all[0].Role, all[0].Selectors[0].Role})
	return all[0].Selectors[0].Label
}

// templateOf gives the labels of the pods of a manifest in deploy/shop, and their ports by name.
func templateOf(t *testing.T, manifest string) (labels document, ports map[string]int) {
	var pod document
	decode(t, read(t, repository, "deploy/shop", manifest), &pod)
	for _, field := range []string{"jobTemplate", "template"} {
		if template, has := pod["spec"].(document)[field]; has {
			pod = template.(document)
		}
	}
	ports = map[string]int{}
	for _, container := range pod["spec"].(document)["containers"].([]any) {
		declared, _ := container.(document)["ports"].([]any)
		for _, port := range declared {
			ports[port.(document)["name"].(string)] = port.(document)["containerPort"].(int)
		}
	}
	return pod["metadata"].(document)["labels"].(document), ports
}
