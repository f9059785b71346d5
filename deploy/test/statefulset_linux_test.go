package test

import (
	"cmp"
	"crypto/tls"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"
)

// An object has the fields of a Service or a StatefulSet that decide how nodes run.
type object struct {
	Kind     string
	Metadata struct{ Name string }
	Spec     struct {
		ClusterIP                string `yaml:"clusterIP"`
		PublishNotReadyAddresses bool   `yaml:"publishNotReadyAddresses"`
		Replicas                 int
		ServiceName              string `yaml:"serviceName"`
		PodManagementPolicy      string `yaml:"podManagementPolicy"`
		Template                 struct{ Spec podSpec }
	}
}

type podSpec struct {
	Grace    int `yaml:"terminationGracePeriodSeconds"`
	Security struct {
		User    int `yaml:"runAsUser"`
		Group   int `yaml:"runAsGroup"`
		FSGroup int `yaml:"fsGroup"`
	} `yaml:"securityContext"`
	Containers []containerSpec
	Volumes    []struct {
		Name   string
		Secret struct {
			Name string      `yaml:"secretName"`
			Mode os.FileMode `yaml:"defaultMode"`
		}
	}
}

type containerSpec struct {
	Args []string
	Env  []struct {
		Name, Value string
		From        struct {
			Field struct {
				Path string `yaml:"fieldPath"`
			} `yaml:"fieldRef"`
		} `yaml:"valueFrom"`
	}
	Ports []struct {
		Name string
		Port int `yaml:"containerPort"`
	}
	StartupProbe   probe `yaml:"startupProbe"`
	LivenessProbe  probe `yaml:"livenessProbe"`
	ReadinessProbe probe `yaml:"readinessProbe"`
	Lifecycle      struct {
		PreStop struct{ Exec struct{ Command []string } } `yaml:"preStop"`
	}
	Mounts []struct {
		Name     string
		Path     string `yaml:"mountPath"`
		ReadOnly bool   `yaml:"readOnly"`
	} `yaml:"volumeMounts"`
}

type probe struct {
	Get     struct{ Path, Port, Scheme string } `yaml:"httpGet"`
	Timeout int                                 `yaml:"timeoutSeconds"`
}

// A cluster is a stand-in for Kubernetes, with one StatefulSet in the namespace default.
type cluster struct {
	t       *testing.T
	dir     string
	network *network
	image   *image
	set     object
	secrets map[string]string // the directory that each was made from
	claims  map[string]string // the volume of each pod, which outlasts it
	created int

	mu      sync.Mutex
	pods    map[string]*container
	serving []*container // those to which the service leads
	turn    int
}

func newCluster(t *testing.T) *cluster {
	return &cluster{t: t, dir: newClone(t), network: newNetwork(t), image: buildImage(t),
		secrets: map[string]string{}, claims: map[string]string{}, pods: map[string]*container{}}
}

func (k *cluster) spec() containerSpec { return k.set.Spec.Template.Spec.Containers[0] }

func (k *cluster) names() []string { return slices.Sorted(maps.Keys(k.pods)) }

func (k *cluster) domain() string { return k.set.Spec.ServiceName + ".default.svc.cluster.local" }

// follow runs a block of commands, and gives the output of the last.
func (k *cluster) follow(block string) (text string) {
	for line := range strings.Lines(block) {
		k.t.Log(time.Now().Format(time.TimeOnly), strings.TrimSpace(line))
		set := "statefulset/" + k.set.Metadata.Name
		switch words := strings.Fields(line); {
		case words[0] != "kubectl":
			text = shell(k.t, k.dir, line)
		case strings.HasPrefix(line, "kubectl create secret generic ") && words[5] == "--from-file":
			k.secrets[words[4]] = filepath.Join(k.dir, words[6])
		case strings.HasPrefix(line, "kubectl apply -f "):
			k.apply(read(k.t, k.dir, words[3]))
		case words[1] == "exec" && words[3] == "--":
			text = succeed(k.t, k.pods[words[2]].exec(words[4:]...), patience)
		case strings.HasPrefix(line, "kubectl scale "+set+" --replicas "):
			replicas, err := strconv.Atoi(words[4])
			require.NoError(k.t, err)
			k.scale(replicas)
		case strings.HasPrefix(line, "kubectl rollout status "+set):
			for _, name := range k.names() {
				k.awaitReady(name)
			}
		case strings.HasPrefix(line, "kubectl rollout restart "+set):
			for _, name := range slices.Backward(k.names()) {
				require.NoError(k.t, k.delete(name))
				k.create(name)
				k.awaitReady(name)
			}
		default:
			k.t.Fatalf("the test does not know %s", line)
		}
	}
	return text
}

func (k *cluster) apply(text string) {
	services := map[string]object{}
	for documents := yaml.NewDecoder(strings.NewReader(text)); ; {
		var o object
		err := documents.Decode(&o)
		if err == io.EOF {
			break
		}
		require.NoError(k.t, err)
		switch o.Kind {
		case "Service":
			services[o.Metadata.Name] = o
		case "StatefulSet":
			k.set = o
		}
	}
	// The stand-in starts pods together, and gives them their names before they are ready.
	headless := services[k.set.Spec.ServiceName].Spec
	require.Equal(k.t, "None", headless.ClusterIP)
	require.True(k.t, headless.PublishNotReadyAddresses)
	require.Equal(k.t, "Parallel", k.set.Spec.PodManagementPolicy)
	require.Zero(k.t, k.set.Spec.Replicas, "applying the file again would undo 'kubectl scale'")
	k.scale(max(len(k.pods), 1))
}

func (k *cluster) scale(replicas int) {
	if replicas < len(k.pods) {
		together(k.t, k.names()[replicas:], k.delete)
	}
	for i := len(k.pods); i < replicas; i++ {
		k.create(fmt.Sprint(k.set.Metadata.Name, "-", i))
	}
}

// create starts a pod, each time at a new address.
func (k *cluster) create(name string) {
	security := k.set.Spec.Template.Spec.Security
	fields := map[string]string{"metadata.name": name, "metadata.namespace": "default"}
	var env, references []string
	for _, v := range k.spec().Env {
		value := cmp.Or(fields[v.From.Field.Path], strings.NewReplacer(references...).Replace(v.Value))
		env, references = append(env, v.Name+"="+value), append(references, "$("+v.Name+")", value)
	}
	mounts := []mount{{k.network.hosts, "/etc/hosts", true}}
	for _, m := range k.spec().Mounts {
		mounts = append(mounts, mount{k.volume(name, m.Name), m.Path, m.ReadOnly})
	}
	k.created++
	h := k.network.plug(1 + k.created)
	c := k.image.run(k.t, name, h, fmt.Sprint(security.User, ":", security.Group), env, k.spec().Args, mounts)
	k.network.publish(name+"."+k.domain(), h.addr)
	k.mu.Lock()
	defer k.mu.Unlock()
	k.pods[name] = c
}

// volume gives a directory that belongs to root, and which the pod can use only by its group.
func (k *cluster) volume(pod, name string) string {
	spec := k.set.Spec.Template.Spec
	for _, v := range spec.Volumes {
		if v.Name == name {
			dir := newDir(k.t)
			shell(k.t, dir, fmt.Sprintf("mkdir ..data && install -m %o -g %d %s/* ..data && ln -s ..data/* .", v.Secret.Mode, spec.Security.FSGroup, k.secrets[v.Secret.Name]))
			return dir
		}
	}
	if k.claims[pod] == "" {
		k.claims[pod] = newDir(k.t)
		shell(k.t, k.claims[pod], fmt.Sprintf("mkdir -m 700 lost+found && chgrp %d . && chmod 2775 .", spec.Security.FSGroup))
	}
	return k.claims[pod]
}

// delete runs the hook, which must succeed, and sends SIGTERM. The service learns of it a second late.
func (k *cluster) delete(name string) error {
	k.mu.Lock()
	c := k.pods[name]
	delete(k.pods, name)
	k.mu.Unlock()
	time.AfterFunc(time.Second, func() {
		k.mu.Lock()
		defer k.mu.Unlock()
		k.serving = slices.DeleteFunc(k.serving, func(other *container) bool { return other == c })
	})
	began, grace := time.Now(), time.Duration(k.set.Spec.Template.Spec.Grace)*time.Second
	text, err := output(c.exec(k.spec().Lifecycle.PreStop.Exec.Command...), grace)
	if err != nil {
		return fmt.Errorf("the hook of %s: %w: %s", name, err, text)
	}
	if err := c.terminate(grace - time.Since(began)); err != nil {
		return err
	}
	k.network.publish(name+"."+k.domain(), "")
	return c.unplug()
}

func (k *cluster) awaitReady(name string) {
	c := k.pods[name]
	for _, p := range []probe{k.spec().StartupProbe, k.spec().ReadinessProbe, k.spec().LivenessProbe} {
		await(k.t, func() error { return k.probe(c, p) })
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if !slices.Contains(k.serving, c) {
		k.serving = append(k.serving, c)
	}
}

// probe asks as the kubelet does: at the pod's address, without credentials, and trusting any certificate.
func (k *cluster) probe(c *container, p probe) error {
	client := http.Client{Timeout: time.Duration(p.Timeout) * time.Second,
		Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true}}
	answer, err := client.Get(strings.ToLower(p.Get.Scheme) + "://" + k.addr(c, p.Get.Port) + p.Get.Path)
	if err != nil {
		return err
	}
	defer answer.Body.Close()
	if answer.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", answer.Request.URL, answer.Status)
	}
	return nil
}

func (k *cluster) addr(c *container, port string) string {
	for _, p := range k.spec().Ports {
		if p.Name == port {
			return fmt.Sprint(c.addr, ":", p.Port)
		}
	}
	return "the pod has no port " + port
}

// endpoint gives the one pod to which the service sends the next request.
func (k *cluster) endpoint() []string {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.turn++
	return []string{k.addr(k.serving[k.turn%len(k.serving)], "https")}
}
