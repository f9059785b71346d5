//go:build unix

package service

import (
	"context"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// The timeouts of these configurations exceed the test's patience, so only the manual's lines can refuse a request.
const (
	haproxyConfig = `global
	maxconn 200
defaults
	mode http
	timeout connect 1h
	timeout client 1h
	timeout server 1h
frontend front
	bind $DIR/socket
	default_backend nodes
$RECIPE
`
	nginxConfig = `daemon off;
worker_processes 2;
pid $DIR/pid;
events {}
http {
	access_log off;
	client_body_temp_path $DIR/temp;
	proxy_temp_path $DIR/temp;
	fastcgi_temp_path $DIR/temp;
	uwsgi_temp_path $DIR/temp;
	scgi_temp_path $DIR/temp;
	proxy_read_timeout 1h;
	server {
		listen unix:$DIR/socket;
		location / { proxy_pass http://nodes; }
	}
	$RECIPE
}
`
)

func TestManualsRecipeLimitsRequests(t *testing.T) {
	const limit, excess = 64, 16
	manual, err := os.ReadFile("../docs/deploying.md")
	require.NoError(t, err)
	for _, balancer := range []struct {
		program, config string
		flags           []string
		refusal         int
	}{
		{"haproxy", haproxyConfig, []string{"-db", "-f"}, http.StatusServiceUnavailable},
		{"nginx", nginxConfig, []string{"-e", "stderr", "-c"}, http.StatusBadGateway},
	} {
		t.Run(balancer.program, func(t *testing.T) {
			if _, err := exec.LookPath(balancer.program); err != nil {
				t.Skip(err)
			}
			_, recipe, found := strings.Cut(string(manual), "```"+balancer.program+"\n")
			require.True(t, found, "the manual has no recipe")
			recipe, _, _ = strings.Cut(recipe, "```")

			setEnv(t)
			blocked, release := context.WithCancel(t.Context())
			defer release()
			entered := make(chan struct{}, limit+excess)
			node := launchReady(t, quiet(), func(context.Context, *Service) (http.Handler, error) {
				return http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
					entered <- struct{}{}
					<-blocked.Done()
				}), nil
			})
			const exampleAddr = "10.0.0.1:8080"
			require.Contains(t, recipe, exampleAddr)
			recipe = strings.Replace(recipe, exampleAddr, node.listener.Addr().String(), 1)
			config := strings.Replace(balancer.config, "$RECIPE", recipe, 1)
			front := startBalancer(t, config, balancer.program, balancer.flags)

			statuses := make(chan int, limit+excess)
			var callers sync.WaitGroup
			t.Cleanup(callers.Wait)
			call := func() {
				status, _ := front.get("/", "")
				statuses <- status
			}
			for range limit {
				callers.Go(call)
				receive(t, entered)
			}
			for range excess {
				callers.Go(call)
			}
			for range excess {
				require.Equal(t, balancer.refusal, receive(t, statuses))
			}
			require.Empty(t, entered, "a request beyond the limit has reached the node")

			release()
			for range limit {
				require.Equal(t, http.StatusOK, receive(t, statuses))
			}
			front.await("/", http.StatusOK)
		})
	}
}

// startBalancer runs program with the file of config as its last argument, and returns once it listens at $DIR/socket.
// Unlike a free port, such a socket cannot be taken by another test.
func startBalancer(t *testing.T, config, program string, flags []string) *instance {
	// The name of t.TempDir may be too long for a socket.
	dir, err := os.MkdirTemp("", program)
	require.NoError(t, err)
	t.Cleanup(func() { os.RemoveAll(dir) })
	file := filepath.Join(dir, "config")
	require.NoError(t, os.WriteFile(file, []byte(strings.ReplaceAll(config, "$DIR", dir)), 0o600))

	cmd := exec.CommandContext(t.Context(), program, append(flags, file)...)
	// A kill would leave the workers of nginx running.
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.Stderr = t.Output()
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { cmd.Wait() })

	dial := func(context.Context, string, string) (net.Conn, error) {
		return net.Dial("unix", filepath.Join(dir, "socket"))
	}
	require.Eventually(t, func() bool {
		conn, err := dial(t.Context(), "", "")
		if err == nil {
			conn.Close()
		}
		return err == nil
	}, patience, 5*time.Millisecond, "%s does not listen", program)
	transport := &http.Transport{DialContext: dial, DisableKeepAlives: true}
	return &instance{t: t, url: "http://localhost", client: &http.Client{Transport: transport}}
}
