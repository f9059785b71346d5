//go:build system || invariants

package test

import (
	"fmt"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
)

// A network is a bridge with hosts. The test itself has the first address on it.
type network struct {
	t      *testing.T
	number int32
	// hosts is the file that every host mounts as /etc/hosts. Go rereads it only every five seconds, so a name
	// resolves to its old address for a while, as with a DNS cache.
	hosts string

	mu    sync.Mutex
	names map[string]string
}

var networks, namespaces atomic.Int32

func newNetwork(t *testing.T) *network {
	n := &network{t: t, number: networks.Add(1), hosts: newDir(t) + "/hosts", names: map[string]string{}}
	shell(t, "/", fmt.Sprintf("ip link add br%d address 02:00:00:00:00:01 type bridge && ip addr add 10.0.%[1]d.1/24 dev br%[1]d && ip link set br%[1]d up", n.number))
	n.publish("localhost", "127.0.0.1")
	return n
}

// gateway is the address of the test itself.
func (n *network) gateway() string { return fmt.Sprintf("10.0.%d.1", n.number) }

// A host is a network namespace with an address.
type host struct{ namespace, addr string }

// plug makes a host with the given number as the last part of its address.
func (n *network) plug(number int) host {
	h := host{fmt.Sprint("host", namespaces.Add(1)), fmt.Sprintf("10.0.%d.%d", n.number, number)}
	// Derive the MAC address from the IP address, so that no ARP cache becomes stale.
	shell(n.t, "/", fmt.Sprintf(`ip netns add %[1]s &&
		ip link add %[1]s master br%[2]d up type veth peer name eth0 address 02:00:00:00:01:%02[4]x netns %[1]s &&
		ip -n %[1]s addr add %[3]s/24 dev eth0 && ip -n %[1]s link set eth0 up && ip -n %[1]s link set lo up`, h.namespace, n.number, h.addr, number))
	return h
}

// unplug disconnects a host from the network.
func (h host) unplug() error { return exec.Command("ip", "link", "del", h.namespace).Run() }

// publish maps name to addr in the hosts file. An empty addr removes the name.
func (n *network) publish(name, addr string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.names[name] = addr
	var text strings.Builder
	for name, addr := range n.names {
		if addr != "" {
			fmt.Fprintln(&text, addr, name)
		}
	}
	write(n.t, n.hosts, text.String(), 0o644)
}

// command runs on the host, under a root directory, as a user, with only the given variables.
func (h host) command(root, user string, env []string, args ...string) *exec.Cmd {
	chroot, _ := exec.LookPath("chroot")
	cmd := exec.Command("nsenter", append([]string{"--net=/run/netns/" + h.namespace, chroot, "--userspec", user, root}, args...)...)
	cmd.Env = append([]string{}, env...)
	return cmd
}
