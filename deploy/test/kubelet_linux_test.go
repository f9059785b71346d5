//go:build system || invariants

package test

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"iter"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/stretchr/testify/require"
)

// This file simulates the kubelets of all machines in a cluster.

const leases = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"

func (k *cluster) register(machine string) {
	k.machines = append(k.machines, machine)
	k.ask("POST", "/api/v1/nodes", document{
		"metadata": document{"name": machine, "labels": document{"kubernetes.io/hostname": machine, "test": k.namespace}},
		"status": document{
			"capacity":   document{"cpu": "4", "memory": "16Gi", "pods": "110"},
			"conditions": []document{{"type": "Ready", "status": "True", "lastHeartbeatTime": time.Now()}},
		},
	})
	k.ask("POST", leases, document{"metadata": document{"name": machine}})
}

// renewLeases tells the controllers that the machines are alive.
func (k *cluster) renewLeases() error {
	for {
		for _, machine := range k.machines {
			k.ask("PATCH", leases+"/"+machine, document{"spec": document{"renewTime": time.Now().UTC().Format("2006-01-02T15:04:05.000000Z")}})
		}
		if !pause(k.t.Context(), 10*time.Second) {
			return nil
		}
	}
}

// pause sleeps for d. It returns false if ctx ends first.
func pause(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return ctx.Err() == nil
	case <-ctx.Done():
		return false
	}
}

// A podObject has the fields of a Pod that decide how it runs. The API server has filled in the defaults.
type podObject struct {
	Metadata metadata
	Spec     struct {
		NodeName, RestartPolicy       string
		TerminationGracePeriodSeconds int
		SecurityContext               struct{ RunAsUser, FSGroup int }
		Containers                    []containerSpec
		Volumes                       []volume
	}
}

type containerSpec struct {
	Name, Image string
	Args        []string
	Env         []struct {
		Name, Value string
		ValueFrom   struct{ FieldRef struct{ FieldPath string } }
	}
	Ports []struct {
		Name          string
		ContainerPort int
	}
	StartupProbe, LivenessProbe, ReadinessProbe probe
	Lifecycle                                   struct {
		PreStop struct{ Exec struct{ Command []string } }
	}
	VolumeMounts []struct {
		Name, MountPath string
		ReadOnly        bool
	}
}

type probe struct {
	HTTPGet                                                              struct{ Path, Port, Scheme string }
	InitialDelaySeconds, PeriodSeconds, TimeoutSeconds, FailureThreshold int
}

func seconds(n int) time.Duration { return time.Duration(n) * time.Second }

// A pod is a single-container Pod that is bound to a machine.
type pod struct {
	podObject
	host
	k *cluster
	// wanted is canceled when the pod is deleted.
	wanted context.Context
	delete context.CancelFunc

	mu    sync.Mutex // is held while the state is reported, so that the reports keep their order
	state podState
}

type podState struct {
	container  *container // nil while none runs
	started    time.Time
	ready      bool
	readySince time.Time // when ready last changed
	restarts   int
	deleted    bool
	exit       *os.ProcessState // set if the container exited by itself and will not restart
}

// notePod starts a pod that the scheduler has bound, and stops one that is deleted.
func (k *cluster) notePod(o podObject, gone bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	grace := o.Metadata.DeletionGracePeriodSeconds
	p := k.pods[o.Metadata.UID]
	if p == nil && o.Spec.NodeName != "" {
		p = &pod{podObject: o, k: k, state: podState{readySince: time.Now()}}
		p.wanted, p.delete = context.WithCancel(k.t.Context())
		k.pods[o.Metadata.UID] = p
		k.started++
		number := 1 + k.started // each pod has a new address
		k.running.Go(func() { p.run(number) })
	}
	if p != nil && (gone || grace != nil) {
		p.delete()
	}
	if gone {
		delete(k.pods, o.Metadata.UID)
	}
}

func (p *pod) spec() containerSpec { return p.Spec.Containers[0] }

func (p *pod) current() podState {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := p.state
	s.deleted = p.wanted.Err() != nil
	return s
}

// run starts the container again and again until the pod is deleted, and then removes the pod.
func (p *pod) run(number int) {
	k, security := p.k, p.Spec.SecurityContext
	p.host = k.network.plug(number)
	files := newDir(k.t)
	write(k.t, files+"/resolv.conf", k.resolvConf(), 0o644)
	write(k.t, files+"/hosts", "127.0.0.1 localhost\n", 0o644)
	mounts := []mount{{files + "/resolv.conf", "/etc/resolv.conf", true}, {files + "/hosts", "/etc/hosts", true}}
	var emptyDirs []string
	for _, m := range p.spec().VolumeMounts {
		v := p.Spec.Volumes[slices.IndexFunc(p.Spec.Volumes, func(v volume) bool { return v.Name == m.Name })]
		dir := k.prepare(v, security.FSGroup)
		mounts = append(mounts, mount{dir, m.MountPath, m.ReadOnly})
		if v.EmptyDir != nil {
			emptyDirs = append(emptyDirs, dir)
		}
	}
	require.Contains(k.t, k.images, p.spec().Image)
	image, user := k.images[p.spec().Image], fmt.Sprint(security.RunAsUser, ":", security.FSGroup)

	// The first restart is at once. The next waits for 10 s, and each further one twice as long.
	for backOff := time.Duration(0); ; backOff = min(max(2*backOff, 10*time.Second), 5*time.Minute) {
		k.log("%s starts on %s at %s", p.Metadata.Name, p.Spec.NodeName, p.addr)
		p.supervise(image.run(k.t, p.Metadata.Name, p.host, user, p.environment(), p.spec().Args, mounts))
		if p.Spec.RestartPolicy == "Never" {
			<-p.wanted.Done()
		}
		if !pause(p.wanted, backOff) {
			break
		}
	}

	if k.t.Context().Err() != nil {
		return // the logs and the files stay as they are
	}
	k.expect(p.unplug())
	for _, dir := range emptyDirs {
		k.expect(os.RemoveAll(dir))
	}
	k.ask("DELETE", k.path("pods/"+p.Metadata.Name), document{"gracePeriodSeconds": 0, "preconditions": document{"uid": p.Metadata.UID}})
}

func (p *pod) environment() (env []string) {
	fields := map[string]string{"metadata.name": p.Metadata.Name, "metadata.namespace": p.k.namespace}
	var references []string
	for _, v := range p.spec().Env {
		value := cmp.Or(fields[v.ValueFrom.FieldRef.FieldPath], strings.NewReplacer(references...).Replace(v.Value))
		env = append(env, v.Name+"="+value)
		references = append(references, "$("+v.Name+")", value)
	}
	return env
}

// supervise probes a container, and stops it if it is not alive or the pod is deleted. It returns when the
// container has ended.
func (p *pod) supervise(c *container) {
	p.update(func(s *podState) { s.container, s.started = c, time.Now() })
	probing, stopProbes := context.WithCancel(p.k.t.Context())
	var probes sync.WaitGroup
	dead := make(chan struct{})
	probes.Go(func() {
		defer close(dead)
		for alive := range p.verdicts(probing, p.spec().StartupProbe) {
			if !alive {
				return
			}
			break
		}
		probes.Go(func() {
			for ready := range p.verdicts(probing, p.spec().ReadinessProbe) {
				p.setReady(ready)
			}
		})
		for alive := range p.verdicts(probing, p.spec().LivenessProbe) {
			if !alive {
				return
			}
		}
	})

	var exit *os.ProcessState
	select {
	case <-c.ended:
		if p.Spec.RestartPolicy == "Never" {
			exit = c.cmd.ProcessState
		}
		if exit == nil || !exit.Success() {
			p.mishap("ends by itself: %v", c.cmd.ProcessState)
		}
	case <-dead:
		p.mishap("is not alive")
		p.stop(c)
	case <-p.wanted.Done():
		p.stop(c)
	}
	stopProbes()
	probes.Wait()
	p.setReady(false)
	p.update(func(s *podState) { s.container, s.restarts, s.exit = nil, s.restarts+1, exit })
}

// stop runs the hook, sends SIGTERM, and kills the container at the end of the grace period.
func (p *pod) stop(c *container) {
	if p.k.t.Context().Err() != nil {
		c.kill()
		return
	}
	began, grace := time.Now(), seconds(p.Spec.TerminationGracePeriodSeconds)
	p.k.log("%s is told to stop", p.Metadata.Name)
	if hook := p.spec().Lifecycle.PreStop.Exec.Command; hook != nil {
		text, err := output(c.exec(hook...), grace)
		if err != nil {
			p.mishap("has a hook that fails: %v: %s", err, text)
		}
	}
	if err := c.terminate(grace - time.Since(began)); err != nil {
		p.mishap("does not stop well: %v", err)
	}
	c.kill()
	p.k.log("%s has stopped after %.1f s", p.Metadata.Name, time.Since(began).Seconds())
}

func (p *pod) mishap(format string, a ...any) {
	if p.k.t.Context().Err() == nil {
		p.k.noteMishap(p.Metadata.Name + " " + fmt.Sprintf(format, a...))
	}
}

// verdicts repeats a probe until ctx ends. It yields each success, and each failure from the threshold on.
func (p *pod) verdicts(ctx context.Context, how probe) iter.Seq[bool] {
	return func(yield func(bool) bool) {
		if how == (probe{}) {
			// A probe that the manifest omits always succeeds.
			if yield(true) {
				<-ctx.Done()
			}
			return
		}
		next := p.current().started.Add(seconds(how.InitialDelaySeconds))
		for failures := 0; pause(ctx, time.Until(next)); {
			next = time.Now().Add(seconds(how.PeriodSeconds))
			failures++
			if p.probe(ctx, how) == nil {
				failures = 0
			}
			decided := failures == 0 || failures >= how.FailureThreshold
			if decided && !yield(failures == 0) {
				return
			}
		}
	}
}

// probe sends an HTTP probe to the pod. It uses no credentials and trusts any certificate.
func (p *pod) probe(ctx context.Context, how probe) error {
	port := 0
	for _, named := range p.spec().Ports {
		if named.Name == how.HTTPGet.Port {
			port = named.ContainerPort
		}
	}
	r, err := http.NewRequestWithContext(ctx, "GET", fmt.Sprintf("%s://%s:%d%s", how.HTTPGet.Scheme, p.addr, port, how.HTTPGet.Path), nil)
	if err != nil {
		return err
	}
	transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true}
	answer, err := (&http.Client{Transport: transport, Timeout: seconds(how.TimeoutSeconds)}).Do(r)
	if err != nil {
		return err
	}
	defer answer.Body.Close()
	if answer.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", r.URL, answer.Status)
	}
	return nil
}

func (p *pod) setReady(ready bool) {
	if p.current().ready != ready {
		p.k.log("%s is ready: %v", p.Metadata.Name, ready)
		p.update(func(s *podState) { s.ready, s.readySince = ready, time.Now() })
	}
}

// update changes the state, and reports it as the pod's status.
func (p *pod) update(change func(*podState)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	change(&p.state)
	s := p.state
	phase, state := "Running", document{"waiting": document{"reason": "CrashLoopBackOff"}}
	switch {
	case s.container != nil:
		state = document{"running": document{"startedAt": s.started}}
	case s.exit != nil:
		phase, state = "Failed", document{"terminated": document{"exitCode": s.exit.ExitCode()}}
		if s.exit.Success() {
			phase = "Succeeded"
		}
	}
	ready := "False"
	if s.ready {
		ready = "True"
	}
	p.k.ask("PATCH", p.k.path("pods/"+p.Metadata.Name+"/status"), document{"status": document{
		"phase":      phase,
		"podIP":      p.addr,
		"conditions": []document{{"type": "Ready", "status": ready, "lastTransitionTime": s.readySince}},
		"containerStatuses": []document{
			{"name": p.spec().Name, "image": p.spec().Image, "ready": s.ready, "restartCount": s.restarts, "state": state},
		},
	}})
}
