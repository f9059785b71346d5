//go:build system || invariants

package test

import (
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// A machine has the files of this one, under a layer that takes its changes. It is a stand-in for
// systemd too.
type machine struct {
	host
	t          *testing.T
	name, root string
	unit       map[string]string
	service    func(line string) *exec.Cmd
	node       *process
}

const machinePath = "PATH=/run/stand-ins:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

// These stand-ins find a machine by the name in root@NAME.
const (
	ssh = `#!/bin/sh
machine=$MACHINES/${1#root@}
shift
exec nsenter --net="$machine.net" chroot "$machine" env -i ` + machinePath + ` sh -c "$*"
`
	scp = `#!/bin/bash
arguments=("${@/#root@/$MACHINES/}")
exec cp "${arguments[@]/:\//\/}"
`
	systemctl = `#!/bin/sh
exec curl -sS --fail-with-body --unix-socket /run/systemd.sock -G --data-urlencode "command=$*" http://localhost/
`
)

// A site has the three machines of the systemd guide, and the clone in which their operator types its commands.
type site struct {
	t           *testing.T
	page, clone string
	network     *network
	machines    map[string]*machine
	env         []string
}

// newSite also builds kvctl and the guide's program.
func newSite(t *testing.T) *site {
	_, page, found := strings.Cut(read(t, repository, "docs/deploying.md"), "\n## On machines with systemd\n")
	require.True(t, found)
	page, _, _ = strings.Cut(page, "\n## ")
	clone, n, machines := newClone(t), newNetwork(t), newDir(t)
	all := map[string]*machine{}
	for i, name := range []string{"kv1", "kv2", "kv3"} {
		all[name] = newMachine(t, n, 2+i, machines, name+".example.com")
	}
	// The Go tool finds this up to date, so that kvctl is not built twice.
	must(t, "install", "-D", buildImage(t, kvctlDockerfile).root+"/usr/local/bin/kvctl", clone+"/bin/kvctl")
	write(t, clone+"/service/main.go", blocks(page, "go")[0], 0o644)
	shell(t, repository+"/cmd/kvctl", "CGO_ENABLED=0 go build -o "+clone+"/bin/myservice "+clone+"/service/main.go")
	write(t, clone+"/stand-ins/ssh", ssh, 0o755)
	write(t, clone+"/stand-ins/scp", scp, 0o755)

	places := strings.Split(must(t, "go", "env", "GOCACHE", "GOMODCACHE", "GOENV"), "\n") // which would move with HOME
	write(t, clone+"/state", "", 0o644)
	env := append(os.Environ(), "PATH="+clone+"/stand-ins:"+os.Getenv("PATH"), "MACHINES="+machines, "HOME="+clone,
		"GOCACHE="+places[0], "GOMODCACHE="+places[1], "GOENV="+places[2])
	return &site{t: t, page: page, clone: clone, network: n, machines: all, env: env}
}

// follow runs a block in a shell of its own, with the variables and functions of those before it.
func (s *site) follow(block string) string {
	s.t.Log(time.Now().Format(time.TimeOnly), block[:strings.Index(block, "\n")])
	// A loop must not end early, nor a command before && fail unseen.
	block = strings.NewReplacer(" || break", "", " &&\n\t\tssh", "\nssh", " &&\n\t\tkvctl", "\nkvctl", " &&\n\t\tsed", "\nsed").Replace(block)
	cmd := exec.Command("unshare", "--mount", "bash", "-ec", "mount --bind "+s.network.hosts+" /etc/hosts; . ./state; set -a\n"+block+"{ export -p; declare -f; } >state")
	cmd.Dir, cmd.Env = s.clone, s.env
	return succeed(s.t, cmd, compiling)
}

// TestMachines runs all commands that docs/deploying.md has for systemd, in one shell.
func TestMachines(t *testing.T) {
	t.Parallel()
	need(t, "curl", "promtool")
	s := newSite(t)
	clone, n, all := s.clone, s.network, s.machines
	var l *load
	for _, section := range strings.Split(s.page, "\n### ")[1:] {
		heading, _, _ := strings.Cut(section, "\n")
		before := map[string]*process{}
		for name, m := range all {
			before[name] = m.running()
		}
		if heading == "Backups" {
			l.resume()
		}
		var text string
		for _, block := range blocks(section, "sh") {
			text += s.follow(block)
		}
		switch heading {
		case "One node":
			l = newLoad(t, clone+"/deploy/secrets/node", "kv1.example.com", func() []string {
				return []string{all["kv1"].addr + ":7480", all["kv2"].addr + ":7480", all["kv3"].addr + ":7480"}
			})
			l.resumeBriefly()
			t.Run("systemd-analyze takes the unit", all["kv1"].verifyUnit)
		case "Three nodes":
			require.Len(t, regexp.MustCompile(`(?m)^\W*kv\d.* 4096 `).FindAllString(text, -1), 3, "each has all partitions:\n%s", text)
			for name, m := range all {
				require.NotContains(t, read(t, m.running().log), "ignored", "%s has a setting without effect", name)
			}
		case "Probes":
			require.Equal(t, "ok\nok\nhello", text[strings.Index(text, "ok\n"):])
		case "Prometheus":
			scrape(t, n, clone+"/deploy/secrets/prometheus")
		case "Backups":
			start(t, "restored", exec.Command(clone+"/bin/kvctl", "serve", "--dir", clone+"/restored"))
			must(t, clone+"/bin/kvctl", "wait", "--ready")
			require.Contains(t, must(t, clone+"/bin/kvctl", "get", "greeting"), "hello")
		case "Renewing the certificate":
			for _, m := range all {
				conn, err := tls.Dial("tcp", m.addr+":7480", l.client.Transport.(*http.Transport).TLSClientConfig)
				require.NoError(t, err)
				defer conn.Close()
				renewed, err := tls.LoadX509KeyPair(clone+"/deploy/secrets/node/tls.crt", clone+"/deploy/secrets/node/tls.key")
				require.NoError(t, err)
				require.Equal(t, renewed.Certificate[0], conn.ConnectionState().PeerCertificates[0].Raw)
			}
		case "Upgrading", "Embedded in your service":
			for name, m := range all {
				require.NotSame(t, before[name], m.running(), "%s was not restarted", name)
			}
		}
	}
	for _, m := range all {
		require.Contains(t, m.running().cmd.Args, "/usr/local/bin/myservice")
		require.Contains(t, strings.Fields(m.unit["Environment"]), "KVSTORE_PERSISTENT=true")
		require.NotContains(t, read(t, m.running().log), "ignored", "%s has a variable without effect", m.name)
	}
	t.Run("systemd-analyze takes the drop-in", all["kv1"].verifyUnit)
	scrape(t, n, clone+"/deploy/secrets/prometheus")
	l.useAdminToken(clone + "/deploy/secrets/node")
	l.check(3)
}

// scrape asks each target as the job says, and finds that its token opens no key.
func scrape(t *testing.T, n *network, dir string) {
	var config struct {
		Jobs []struct {
			Scheme string
			TLS    struct {
				CA string `yaml:"ca_file"`
			} `yaml:"tls_config"`
			Authorization struct {
				File string `yaml:"credentials_file"`
			}
			Static []struct{ Targets []string } `yaml:"static_configs"`
		} `yaml:"scrape_configs"`
	}
	decode(t, read(t, dir, "prometheus.yml"), &config)
	job := config.Jobs[0]
	require.Len(t, job.Static[0].Targets, 3)
	for _, target := range job.Static[0].Targets {
		name, _, _ := strings.Cut(target, ":")
		curl := fmt.Sprintf(`curl -sS -m 60 --resolve %s:%s --cacert %s -H "Authorization: Bearer $(cat %s)" %s://%[1]s`,
			target, n.names[name], job.TLS.CA, job.Authorization.File, job.Scheme)
		require.Contains(t, shell(t, dir, curl+"/metrics -f"), "\nkvstore_ready")
		for _, request := range []string{"/kv/greeting", "/kv/greeting -X DELETE", "/scan", "/console/api/keys"} {
			require.Contains(t, shell(t, dir, curl+request), `"error":"forbidden"`, request)
		}
	}
}

// managing is held while a unit is started or stopped.
var managing sync.Mutex

func newMachine(t *testing.T, n *network, number int, machines, name string) *machine {
	m := &machine{host: n.plug(number), t: t, name: name, root: machines + "/" + name}
	n.publish(name, m.addr)
	layer := newDir(t)
	shell(t, layer, fmt.Sprintf("mkdir upper work %[1]s && mount -t overlay -o lowerdir=/,upperdir=$PWD/upper,workdir=$PWD/work overlay %[1]s && ln -s /run/netns/%[2]s %[1]s.net", m.root, m.namespace))
	// What this machine has of an installation of its own is hidden.
	shell(t, m.root, "rm -rf etc/kvstore var/lib/kvstore var/backups/kvstore && sed -i '/^kvstore:/d' etc/passwd etc/group && mkdir -p etc/systemd/system")
	mountAll(t, m.root, []mount{{"/dev", "/dev", false}, {"/proc", "/proc", false}, {newDir(t), "/run", false}, {n.hosts, "/etc/hosts", true}})
	write(t, m.root+"/run/stand-ins/systemctl", systemctl, 0o755)
	socket, err := net.Listen("unix", m.root+"/run/systemd.sock")
	require.NoError(t, err)
	t.Cleanup(func() { socket.Close() })
	go http.Serve(socket, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		managing.Lock()
		defer managing.Unlock()
		if err := m.systemctl(r.FormValue("command")); err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
		}
	}))
	return m
}

func (m *machine) running() *process {
	managing.Lock()
	defer managing.Unlock()
	return m.node
}

func (m *machine) systemctl(command string) error {
	switch command {
	case "daemon-reload":
		m.readUnit()
	case "enable --now kvstore":
		m.readUnit()
		m.start()
	case "restart kvstore":
		if err := m.stop(); err != nil {
			return err
		}
		m.start()
	default:
		return fmt.Errorf("the test does not know systemctl %s", command)
	}
	return nil
}

func (m *machine) verifyUnit(t *testing.T) {
	need(t, "systemd-analyze")
	require.Empty(t, succeed(t, m.command(m.root, "0", []string{machinePath}, "systemd-analyze", "verify", "kvstore.service"), patience))
}

func (m *machine) readUnit() {
	unit := m.root + "/etc/systemd/system/kvstore.service"
	text := read(m.t, unit)
	dropIns, err := filepath.Glob(unit + ".d/*.conf")
	require.NoError(m.t, err)
	for _, file := range dropIns {
		text += read(m.t, file)
	}
	m.unit = map[string]string{}
	for line := range strings.Lines(text) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		if name == "Environment" {
			// systemd adds these lines up.
			value = m.unit[name] + " " + value
		}
		m.unit[name] = value
	}
}

// start gives the service a view of the machine in which it can write only where the unit allows it.
func (m *machine) start() {
	require.Equal(m.t, "strict", m.unit["ProtectSystem"])
	state, user, view := "/var/lib/"+m.unit["StateDirectory"], m.unit["User"], newDir(m.t)
	succeed(m.t, m.command(m.root, "0", []string{machinePath}, "install", "-d", "-o", user, "-g", user, "-m", m.unit["StateDirectoryMode"], state), patience)
	mounts := []mount{{m.root, "/", true}, {"/proc", "/proc", false}, {m.root + "/etc/hosts", "/etc/hosts", true}}
	for _, path := range append(strings.Fields(m.unit["ReadWritePaths"]), state) {
		path = strings.TrimPrefix(path, "-")
		mounts = append(mounts, mount{m.root + path, path, false})
	}
	mountAll(m.t, view, mounts)
	env := append(strings.Fields(m.unit["Environment"]), machinePath)
	m.service = func(line string) *exec.Cmd {
		return m.command(view, user+":"+user, env, strings.Fields(strings.TrimPrefix(line, "-"))...)
	}
	m.node = start(m.t, m.name, m.service(m.unit["ExecStart"]))
}

// stop is stricter than systemd: it wants the command before SIGTERM to succeed.
func (m *machine) stop() error {
	grace, err := time.ParseDuration(m.unit["TimeoutStopSec"] + "s")
	if err != nil {
		return err
	}
	text, err := output(m.service(m.unit["ExecStop"]), grace)
	if err != nil {
		return fmt.Errorf("ExecStop: %w: %s", err, text)
	}
	return m.node.terminate(grace)
}
