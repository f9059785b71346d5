package main

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"example.com/kvstore/client"
)

// A remote is a command's connection to a cluster.
type remote struct {
	*client.Client
	addrs   []string
	options client.Options
}

// withCluster adds the connection flags to cmd, and makes cmd connect to the cluster and call run.
func withCluster(cmd *cobra.Command, out *output, run func(ctx context.Context, r *remote, args []string) error) *cobra.Command {
	return withClusterConnectionFlags(cmd, out, func(ctx context.Context, r *remote, args []string) error {
		if err := r.connect(ctx); err != nil {
			return err
		}
		defer r.Close()
		return run(ctx, r, args)
	})
}

// withClusterConnectionFlags is like withCluster, but does not connect. The callback must call connect if it needs the cluster.
func withClusterConnectionFlags(
	cmd *cobra.Command, out *output, run func(ctx context.Context, r *remote, args []string) error,
) *cobra.Command {
	var (
		r          remote
		files      tlsFiles
		adminToken string
	)
	f := pflag.NewFlagSet("connection", pflag.ContinueOnError)
	f.Var(listFlag(&r.addrs), "addr",
		"the --listen or --http address of one or more nodes (default $KVSTORE_ADDR or "+defaultListenAddr+")")
	addDurationFlag(f, &r.options.Timeout, "timeout", 10*time.Second, "the timeout for connecting, and for each request")
	addSecretFlags(f, &r.options.Token, "token", "the client `secret` (default $KVSTORE_TOKEN)")
	addSecretFlags(f, &adminToken, "admin-token",
		"the admin `secret`, which this command sends instead of --token; HTTP and Redis clients need --token")
	files.addFlags(f)
	cmd.Flags().SortFlags = false
	f.SortFlags = false
	cmd.Flags().AddFlagSet(f)
	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		given := cmp.Or(adminToken, r.options.Token)
		if err := setFlagsFromEnv(f); err != nil {
			return err
		}
		r.options.Token = cmp.Or(given, adminToken, r.options.Token)
		if !f.Changed("addr") {
			r.addrs = []string{defaultListenAddr}
		}
		if len(r.addrs) == 0 || r.options.Timeout <= 0 {
			return usagef("--addr must not be empty, and --timeout must be above 0")
		}
		if r.options.TLS, err = files.loadOnce(out, "--tls-"); err != nil {
			return err
		}
		return run(cmd.Context(), &r, args)
	}
	return cmd
}

// probeDelay is how long to wait for a connection before probing whether the address is an HTTP or Redis port.
const probeDelay = 250 * time.Millisecond

// connect dials the addresses. If that does not succeed quickly, it also probes whether each address is an HTTP or
// Redis port.
func (r *remote) connect(ctx context.Context) error {
	if err := r.normalizeAddresses(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, r.options.Timeout)
	defer cancel()
	dialing, stopDialing := context.WithCancel(ctx)
	defer stopDialing()
	// ports receives one result per address and is never closed.
	ports := make(chan portProbeResult, len(r.addrs))
	probe := func() {
		for _, addr := range r.addrs {
			go func() {
				p := r.probePort(ctx, addr)
				ports <- p
				if p.Listen != "" || (p.err != nil && len(r.addrs) == 1) {
					stopDialing()
				}
			}()
		}
	}
	timer := time.AfterFunc(probeDelay, probe)
	var err error
	r.Client, err = client.Dial(dialing, r.addrs, &r.options)
	if notProbed := timer.Stop(); err == nil || errors.Is(err, client.ErrDenied) {
		return err
	} else if notProbed {
		probe()
	}
	err = fmt.Errorf("%w\ncheck that 'kvctl serve' is running, and give the address that it prints as --addr", err)
	for range r.addrs {
		p := <-ports
		if p.Listen != "" {
			return r.dialDiscoveredNodes(ctx, r.collectHTTPPorts(p, ports))
		}
		// Probe for TLS only as a last resort, because a node without TLS logs a warning about the attempt.
		if p.err == nil && r.options.TLS == nil && speaksTLS(ctx, p.addr) {
			p.err = usagef("%s speaks TLS; give the CA that signed its certificate as --tls-ca", p.addr)
		}
		err = cmp.Or(p.err, err)
	}
	return err
}

// normalizeAddresses validates r.addrs and converts HTTP URLs to host:port.
func (r *remote) normalizeAddresses() error {
	for i, addr := range r.addrs {
		if strings.Contains(addr, "@") {
			return usagef("--addr does not accept credentials; use --token")
		}
		switch scheme, rest, _ := strings.Cut(addr, "://"); scheme {
		case "dns", "srv":
			continue
		case "redis", "rediss":
			return redisPortError(addr)
		case "https":
			r.options.TLS = cmp.Or(r.options.TLS, &tls.Config{})
			fallthrough
		case "http":
			addr, _, _ = strings.Cut(rest, "/")
		}
		if strings.HasPrefix(addr, ":") {
			addr = "127.0.0.1" + addr
		}
		r.addrs[i] = addr
		if !isAddress(addr) {
			return usagef("--addr has %q; use host:port", addr)
		}
	}
	return nil
}

// A portProbeResult is the result of probing an address. Its exported fields are the JSON that 'kvctl serve' returns at
// nodePath.
type portProbeResult struct {
	NodeID string `json:"node_id"`
	Listen string `json:"listen"`

	addr string
	// err is set if the address is definitely unusable.
	err error
}

const nodePath = "/node"

// probePort finds out what listens at addr. It sends an HTTP request without credentials, which a Redis port
// rejects as a bad command.
func (r *remote) probePort(ctx context.Context, addr string) portProbeResult {
	p := portProbeResult{addr: addr}
	dial := new(net.Dialer).DialContext
	if r.options.TLS != nil {
		dial = (&tls.Dialer{Config: r.options.TLS}).DialContext
	}
	conn, err := dial(ctx, "tcp", addr)
	if bad, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		p.err = certificateError(addr, bad.Err)
	}
	if err != nil {
		return p
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	io.WriteString(conn, "GET "+nodePath+" HTTP/1.0\r\n\r\n")
	in := bufio.NewReader(io.LimitReader(conn, 64<<10))
	if first, _ := in.Peek(1); string(first) == "-" {
		p.err = redisPortError(addr)
	} else if answer, err := http.ReadResponse(in, nil); err == nil {
		json.NewDecoder(answer.Body).Decode(&p)
		switch {
		case p.Listen != "":
		case answer.StatusCode == http.StatusForbidden && r.options.TLS != nil:
			p.err = exitf(exitDenied, "%s is an HTTP port that asks for a client certificate; "+
				"give --tls-cert and --tls-key, or the node's --listen address as --addr", addr)
		default:
			p.err = usagef("%s speaks HTTP but names no node (%s); give a node's --listen address, and --tls-ca if it has TLS",
				addr, answer.Status)
		}
	}
	return p
}

// certificateError returns the error for a node certificate that kvctl rejects. An expired certificate is
// retryable, because a running node reloads a renewed certificate.
func certificateError(addr string, err error) error {
	if invalid, ok := errors.AsType[x509.CertificateInvalidError](err); ok && invalid.Reason == x509.Expired {
		return exitf(exitRetry, "%s: %v; renew the node's certificate, or correct this machine's clock", addr, err)
	}
	return exitf(exitDenied, "%s: %v; "+
		"give the nodes' CA as --tls-ca, and as --addr a name that matches their certificates", addr, err)
}

// speaksTLS reports whether addr presents a TLS certificate, regardless of who signed it.
func speaksTLS(ctx context.Context, addr string) bool {
	trustNobody := &tls.Dialer{Config: &tls.Config{RootCAs: x509.NewCertPool()}}
	conn, err := trustNobody.DialContext(ctx, "tcp", addr)
	if err == nil {
		conn.Close()
	}
	_, shown := errors.AsType[*tls.CertificateVerificationError](err)
	return shown
}

// collectHTTPPorts returns the first HTTP port that answered a probe, and any others that answer shortly
// afterwards. The others are needed if the first port's node has not joined the cluster.
func (r *remote) collectHTTPPorts(first portProbeResult, others <-chan portProbeResult) []portProbeResult {
	all := []portProbeResult{first}
	late := time.After(probeDelay)
	for range len(r.addrs) - 1 {
		select {
		case p := <-others:
			if p.Listen != "" && p.mayBeReachable() {
				all = append(all, p)
			}
		case <-late:
			return all
		}
	}
	return all
}

// mayBeReachable returns false if the node listens only on another machine's loopback interface.
func (p portProbeResult) mayBeReachable() bool { return !isLoopback(p.Listen) || isLoopback(p.addr) }

// dialDiscoveredNodes connects to the node addresses that HTTP ports reported. It verifies the node ID, because
// from another machine or through a tunnel such an address may lead to a different cluster.
func (r *remote) dialDiscoveredNodes(ctx context.Context, ports []portProbeResult) (err error) {
	p := ports[0]
	elsewhere := usagef("the node behind %s listens at %s, which does not lead to that node from here; "+
		"give an --addr that reaches its --listen port", p.addr, p.Listen)
	if !p.mayBeReachable() {
		return elsewhere
	}
	var addrs, ids []string
	for _, p := range ports {
		addrs = append(addrs, p.Listen)
		ids = append(ids, p.NodeID)
	}
	if r.Client, err = client.Dial(ctx, addrs, &r.options); err != nil {
		return err
	}
	if s, err := r.Node("").Status(ctx); err != nil || !slices.Contains(ids, s.NodeID) {
		r.Close()
		return cmp.Or(err, elsewhere)
	}
	return nil
}

func redisPortError(addr string) error {
	return usagef("%s is a Redis port; give the node's --listen or --http address as --addr", addr)
}

// targetNode returns the node with the given ID or, if id is empty, the node at the only --addr.
func (r *remote) targetNode(id string) (client.Node, error) {
	if id == "" && (len(r.addrs) > 1 || !isAddress(r.addrs[0])) {
		return client.Node{}, usagef("--addr refers to several nodes; name one with --node")
	}
	return r.Node(id), nil
}
