// Package libraries tests popular Redis client libraries, with their default settings, against three kvctl
// processes. The "libraries" step of .ci/run installs the libraries and runs these tests.
package libraries

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/launch"
)

// long is the timeout for every wait in these tests. It allows for a very busy machine.
const long = time.Minute

// A member is a process of kvctl serve.
type member struct {
	addr   string // for Redis clients
	client *redis.Client
	*launch.Process
}

func startCluster(t *testing.T) (members []member) {
	kvctl := os.Getenv("KVCTL")
	if kvctl == "" {
		t.Skip("KVCTL names no program; run 'bash .ci/run libraries'")
	}
	addrs, dir := make([]string, 6), t.TempDir()
	for i := range addrs {
		addrs[i] = launch.FreeAddr(t)
	}
	for i := range 3 {
		name := fmt.Sprint("n", i)
		m := member{addr: addrs[3+i], client: redis.NewClient(&redis.Options{Addr: addrs[3+i]})}
		cmd := exec.Command(kvctl, "serve", "--dir", filepath.Join(dir, name), "--node-id", name, "--listen", addrs[i],
			"--seeds", strings.Join(addrs[:3], ","), "--redis", m.addr, "--http", "off")
		m.Process = launch.Start(t, name, cmd)
		t.Cleanup(func() { m.client.Close() })
		members = append(members, m)
	}
	for _, m := range members {
		require.Eventually(t, func() bool {
			c, err := net.Dial("tcp", m.addr) // go-redis would log each refusal
			if err != nil {
				return false
			}
			c.Close()
			return m.client.SetNX(t.Context(), "ready", 1, 0).Err() == nil
		}, long, 50*time.Millisecond)
	}
	return members
}
