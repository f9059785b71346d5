//go:build system || invariants

package test

import (
	"maps"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// A project is a stand-in for Docker Compose.
type project struct {
	t       *testing.T
	dir     string // where commands run
	network *network
	image   *image
	file    struct {
		Services map[string]struct {
			Image                   string
			Environment             map[string]string
			Command, Volumes, Ports []string
			Healthcheck             struct{ Test []string }
			StopGracePeriod         time.Duration `yaml:"stop_grace_period"`
		}
	}
	tag     string
	volumes map[string]string

	mu      sync.Mutex
	running map[string]*container
}

func TestCompose(t *testing.T) {
	t.Parallel()
	p := &project{t: t, dir: newClone(t), network: newNetwork(t), volumes: map[string]string{}, running: map[string]*container{}}
	decode(t, read(t, p.dir, "deploy/compose.yaml"), &p.file)
	g := newGuide(t, "Compose")
	require.Equal(t, "hello", strings.TrimSpace(p.follow(g.next())))

	t.Run("docker-compose takes the file", func(t *testing.T) {
		need(t, "docker-compose")
		require.Empty(t, shell(t, p.dir, "docker-compose config --quiet"))
	})

	l := newLoad(t, p.dir+"/secrets/node", "127.0.0.1", p.published)
	l.resume()
	restart := g.next()
	for _, name := range p.services() {
		p.follow(strings.ReplaceAll(restart, "kv1", name))
	}
	l.check(3)

	// After 'down' and 'up', or a reboot, each has the address that another had before.
	together(t, p.services(), p.stop)
	for i, name := range p.services() {
		p.start(name, 2+(i+1)%3)
	}
	p.awaitHealth(p.services())
	l.resume()
	require.Contains(t, p.follow("docker compose exec kv3 kvctl get greeting"), "hello")
	l.check(3)
}

// need skips a test whose program is not installed.
func need(t *testing.T, programs ...string) {
	for _, name := range programs {
		if _, err := exec.LookPath(name); err != nil {
			t.Skipf("%s is not installed", name)
		}
	}
}

func (p *project) services() []string { return slices.Sorted(maps.Keys(p.file.Services)) }

// follow runs a block of commands, and gives the output of the last.
func (p *project) follow(block string) (text string) {
	for line := range strings.Lines(block) {
		p.t.Log(time.Now().Format(time.TimeOnly), strings.TrimSpace(line))
		switch words := strings.Fields(line); {
		case words[0] == "cd":
			p.dir = filepath.Join(p.dir, words[1])
		case words[0] != "docker":
			text = shell(p.t, p.dir, line)
		case strings.HasPrefix(line, "docker build -f deploy/Dockerfile -t "):
			p.image, p.tag = buildImage(p.t, kvctlDockerfile), words[5]
		case strings.HasPrefix(line, "docker compose exec "):
			text = succeed(p.t, p.running[words[3]].exec(words[4:]...), patience)
		case strings.HasPrefix(line, "docker compose up --wait --force-recreate "):
			require.NoError(p.t, p.stop(words[5]))
			p.start(words[5], 2+slices.Index(p.services(), words[5]))
			p.awaitHealth(words[5:])
		case line == "docker compose up --wait\n":
			for i, name := range p.services() {
				p.start(name, 2+i)
			}
			p.awaitHealth(p.services())
		default:
			p.t.Fatalf("the test does not know %s", line)
		}
	}
	return text
}

func (p *project) start(name string, number int) {
	s := p.file.Services[name]
	require.Equal(p.t, p.tag, s.Image)
	var env []string
	for variable, value := range s.Environment {
		env = append(env, variable+"="+value)
	}
	mounts := []mount{{p.network.hosts, "/etc/hosts", true}}
	for _, pair := range s.Volumes {
		volume, path, _ := strings.Cut(pair, ":")
		if strings.HasPrefix(volume, "./") {
			path, readOnly := strings.CutSuffix(path, ":ro")
			mounts = append(mounts, mount{filepath.Join(p.dir, volume), path, readOnly})
			continue
		}
		if p.volumes[volume] == "" {
			p.volumes[volume] = p.image.newVolume(p.t, path)
		}
		mounts = append(mounts, mount{p.volumes[volume], path, false})
	}
	h := p.network.plug(number)
	p.network.publish(name, h.addr)
	c := p.image.run(p.t, name, h, p.image.user, env, s.Command, mounts)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.running[name] = c
}

func (p *project) stop(name string) error {
	p.mu.Lock()
	c := p.running[name]
	p.mu.Unlock()
	if err := c.terminate(p.file.Services[name].StopGracePeriod); err != nil {
		return err
	}
	p.mu.Lock()
	delete(p.running, name)
	p.mu.Unlock()
	p.network.publish(name, "")
	return c.unplug()
}

func (p *project) awaitHealth(names []string) {
	for _, name := range names {
		check := p.file.Services[name].Healthcheck.Test
		require.Equal(p.t, "CMD", check[0], "the image has no shell")
		await(p.t, func() error { return try(p.running[name].exec(check[1:]...)) })
	}
}

// published gives the addresses to which the published ports lead.
func (p *project) published() (addrs []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for name, c := range p.running {
		ports := p.file.Services[name].Ports[0]
		addrs = append(addrs, c.addr+ports[strings.LastIndex(ports, ":"):])
	}
	return addrs
}
