//go:build system || invariants

package test

import (
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/launch"
)

// installReleased starts bin/released on all machines, with the guide's drop-in for the unit.
const installReleased = `conf=/etc/systemd/system/kvstore.service.d/myservice.conf
for n in kv1 kv2 kv3; do
	set_up $n
	host=root@$n.example.com
	scp bin/released $host:/usr/local/bin/myservice
	sed -E "/NODE_ID|ADVERTISE/s/kv1/$n/" deploy/myservice.conf | ssh $host "mkdir -p ${conf%/*} && cat >$conf"
	ssh $host systemctl enable --now kvstore
done
for n in kv1 kv2 kv3; do
	kvctl wait --ready --node $n --timeout 2m
done
kvctl put greeting hello
`

// TestMyServiceFailsNoRequestInARollingRestart replaces the systemd guide's program of 0.11.0, which is in
// testdata/myservice, with the present one, and then rolls that out again. Each write is sent to one machine only.
func TestMyServiceFailsNoRequestInARollingRestart(t *testing.T) {
	t.Parallel()
	need(t, "curl")
	s := newSite(t)
	must(t, "cp", launch.BuildAgainstRelease(t, "testdata/myservice", "0.11.0"), s.clone+"/bin/released")
	commands := blocks(s.page, "sh")
	s.follow(commands[0] + commands[1] + installReleased)
	rollOut := commands[len(commands)-1]
	require.Contains(t, rollOut, "myservice")

	// The load balancer takes the machines in turn, and skips those that fail /readyz.
	var turn atomic.Int64
	secrets := s.clone + "/deploy/secrets/node"
	l := newLoad(t, secrets, "kv1.example.com", nil)
	l.targets = func() []string {
		for range s.machines {
			m := s.machines[fmt.Sprint("kv", 1+turn.Add(1)%3)]
			addr := m.addr + ":7480"
			if _, err := l.request("GET", addr, "/readyz", ""); err == nil {
				return []string{addr}
			}
		}
		return nil
	}
	l.useAdminToken(secrets)
	l.strict = true
	await(t, l.put)
	l.resume()

	s.follow(rollOut)
	s.follow(rollOut)
	l.check(3)
}
