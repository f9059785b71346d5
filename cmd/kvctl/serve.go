package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"

	"example.com/kvstore"
	"example.com/kvstore/admin"
	"example.com/kvstore/contrib/resp"
	"example.com/kvstore/gateway"
	"example.com/kvstore/internal/base/outlet"
	"example.com/kvstore/internal/bridge"
	"example.com/kvstore/internal/web"
	"example.com/kvstore/lsm"
	"example.com/kvstore/lsm/vfs"
)

const (
	readyPollInterval   = 2 * time.Second // how often a node that waits looks at the reason
	httpShutdownTimeout = 5 * time.Second // for HTTP requests that are running
)

func serveCommand(out *output) *cobra.Command {
	var c config
	flags := c.flags()
	cmd := &cobra.Command{
		Use: "serve --dir DIR", Args: argCountBetween(0, 0), Short: "Run a node, with HTTP and the Redis protocol",
		Long: `Run a node, with HTTP and the Redis protocol, until SIGTERM or Ctrl-C.

Give all nodes of a cluster the same --seeds, themselves included: they form it
together, and each finds it again after losing its disk. A node without --seeds
is a cluster by itself, which others can join.

A flag such as --node-id may also be the variable KVSTORE_NODE_ID, or node-id in
the --config file. Flags override variables, and those the file.`,
		Example: `  kvctl serve --dir data
  kvctl serve --dir data1 --node-id n1 --listen 127.0.0.1:7470 --seeds 127.0.0.1:7470,127.0.0.1:7471,127.0.0.1:7472
  kvctl serve --config node.yaml`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			out.makeNonBlocking()
			err := c.load(flags)
			var log *outlet.Outlet
			c.node.Logger, log = outlet.Logger(out.logger(c.logLevel))
			defer log.Flush()
			if err == nil {
				err = c.loadTLS()
			}
			c.flushWarnings() // one may be the cause of err
			if err != nil {
				return err
			}
			c.capConnections(vfs.MaxFiles())
			return serve(cmd.Context(), &c, out)
		},
	}
	cmd.Flags().SortFlags = false
	cmd.Flags().AddFlagSet(flags)
	return cmd
}

// serve runs the node, and opens it again when that is how it joins its cluster.
func serve(ctx context.Context, c *config, out *output) error {
	for {
		s := server{config: c, addrs: jsonObject{}}
		err := s.run(ctx, out)
		closing := s.close()
		if closing != nil || !errors.Is(err, kvstore.ErrReopen) {
			return errors.Join(err, closing)
		}
		c.node.Logger.Warn(err.Error())
		if ctx.Err() != nil {
			return nil
		}
	}
}

// A server is a node with its gateways. Parts that are not open are nil.
type server struct {
	config *config
	db     *kvstore.DB
	http   atomic.Pointer[gateway.Server] // /metrics may be asked while these two open
	redis  atomic.Pointer[resp.Server]
	id     string
	listen string
	addrs  jsonObject // what is printed, by the names of the flags
}

func (s *server) run(ctx context.Context, out *output) error {
	c := s.config
	// A node without seeds decides on a restore within Open, which has no context. A signal must still prevent that.
	opened := context.AfterFunc(ctx, func() {
		if c.node.RestoreFrom != nil && len(c.node.Seeds) == 0 {
			os.Exit(exitInterrupted)
		}
	})
	err := openFirstFreeAddr("listen", listenCandidates(&c.node), s.openNode)
	opened()
	if err != nil {
		return err
	}
	undo := limitHeap(cmp.Or(c.node.MemoryBytes, lsm.DefaultMemory()))
	defer undo()
	// Grants can be revoked also while the node waits for its cluster, and while it drains.
	following, stop := context.WithCancel(context.WithoutCancel(ctx))
	var follower sync.WaitGroup
	follower.Go(func() { c.grants.reloadLoop(following, s.db, c.node.Logger) })
	if c.scaling != nil {
		follower.Go(func() { s.runAutoscaler(following) })
	}
	defer follower.Wait()
	defer stop()
	if len(c.node.Seeds) == 0 { // it is ready in a moment; spare its first callers an error
		s.pollReady(ctx)
	}
	openHTTP := func(addr string) error { return s.openHTTP(ctx, addr) }
	if err := openFirstFreeAddr("http", gatewayCandidates(c.http, defaultHTTPAddr, s.listen), openHTTP); err != nil {
		return err
	}
	if err := openFirstFreeAddr("redis", gatewayCandidates(c.redis, defaultRedisAddr, s.listen), s.openRedis); err != nil {
		return err
	}
	var rows []string
	for _, name := range []string{"node", "listen", "http", "redis"} {
		rows = append(rows, fmt.Sprint(name, "\t", cmp.Or[any](s.addrs[name], off)))
	}
	out.printResult(s.addrs, formatTable(rows)) // the node serves even if nobody can read this
	s.logConsoleURL()
	c.warnSecuritySettings()
	c.flushWarnings()
	if err := s.awaitReady(ctx); err != nil {
		return err
	}
	for sleepContext(ctx, readyPollInterval) {
		if err := s.pollReady(ctx); errors.Is(err, kvstore.ErrReopen) {
			return err
		}
	}
	c.node.Logger.Info("stopping")
	grace, cancel := context.WithTimeout(following, s.db.Settings().StopWithin/10*9) // the rest is for closing
	defer cancel()
	time.Sleep(c.drain)
	if c.node.Owners == 0 {
		return nil
	}
	return errors.Join(s.closeGateways(), s.db.Shutdown(grace))
}

// openFirstFreeAddr opens a port at the first address that is not taken.
func openFirstFreeAddr(flag string, addrs []string, open func(addr string) error) (err error) {
	for _, addr := range addrs {
		if err = open(addr); !errors.Is(err, kvstore.ErrListen) {
			return err
		}
	}
	return fmt.Errorf("--%s: %w", flag, err)
}

func (s *server) openNode(addr string) (err error) {
	if s.config.node.Listen == "" { // Open would find the port taken only after it has read its log
		l, err := net.Listen("tcp", addr)
		if err != nil {
			return fmt.Errorf("%w: %w", kvstore.ErrListen, err)
		}
		l.Close()
	}
	o := s.config.node
	bridge.OptionsOf(&o).GiveDoubts(&s.config.statusWarnings)
	o.Grants = s.config.grants.grants
	o.Listen = addr
	if !s.config.expectGiven {
		o.Expect = defaultExpect(&o)
	}
	if s.db, err = kvstore.Open(s.config.dir, &o); err != nil {
		return err
	}
	status, err := s.db.Status(context.Background())
	s.id, s.listen = status.NodeID, s.db.Addr()
	s.addrs["node"], s.addrs["listen"] = s.id, s.listen
	return err
}

func (s *server) openHTTP(ctx context.Context, addr string) (err error) {
	if addr == off {
		return nil
	}
	c, tokens, mux := s.config, s.config.gatewayTokens(), http.NewServeMux()
	mux.Handle("/", admin.Handler(s.db, &admin.Options{Token: tokens[0], SecondToken: tokens[1], RequireCertificate: c.requiresClientCert(),
		Keys:     &admin.Credentials{Token: tokens[0], SecondToken: tokens[1]}, // those of the gateway
		Draining: func() bool { return ctx.Err() != nil }, Metrics: s.metrics}))
	mux.HandleFunc("/{$}", handleNoRoute)
	mux.HandleFunc("GET "+nodePath, s.handleNodeInfo)
	server, err := gateway.Listen(addr, s.db, &gateway.Options{Token: tokens[0], SecondToken: tokens[1], RequireCertificate: c.requiresClientCert(),
		TLS:            c.gatewayTLS(tls.VerifyClientCertIfGiven), // probes have none
		MaxConnections: c.maxConnections, Logger: c.node.Logger, Next: mux})
	if err == nil {
		s.http.Store(server)
		s.addrs["http"] = server.Addr()
	}
	return err
}

// logConsoleURL logs where a browser finds the console.
func (s *server) logConsoleURL() {
	server := s.http.Load()
	scheme := "http"
	if s.config.currentTLS != nil {
		scheme = "https"
	}
	if server != nil {
		s.config.node.Logger.Info("the console is open", "url", scheme+"://"+server.Addr()+"/console/")
	}
}

// handleNodeInfo asks for no token, so that kvctl need not send its own to a port that it does not know.
// Showing a certificate gives nothing away, so one is needed here as on the other paths.
func (s *server) handleNodeInfo(w http.ResponseWriter, r *http.Request) {
	guard := web.Guard{Judge: bridge.JudgeOf(s.db), Authenticated: true, RequireCertificate: s.config.requiresClientCert()}
	if _, admitted := guard.Admit(w, r); !admitted {
		return
	}
	w.Header().Set("Content-Type", "application/json")
	json.NewEncoder(w).Encode(portInfo{NodeID: s.id, Listen: s.listen})
}

// handleNoRoute answers at the root, which is also where most clients send a request for /kv/.. .
func handleNoRoute(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Outcome", kvstore.NotApplied.String())
	w.WriteHeader(http.StatusNotFound)
	json.NewEncoder(w).Encode(jsonObject{"error": "no_route", "outcome": kvstore.NotApplied.String(), "retryable": false,
		"message": "no such path; keys are at /kv/{key}, or at /kv/?key={key} if they have . or .. between slashes; there are also /livez, /readyz, /status, /metrics, /console/ and /openapi.json"})
}

func (s *server) openRedis(addr string) (err error) {
	if addr == off {
		return nil
	}
	c, tokens := s.config, s.config.gatewayTokens()
	server, err := resp.Listen(addr, s.db, &resp.Options{Password: tokens[0], SecondPassword: tokens[1],
		TLS: c.gatewayTLS(tls.RequireAndVerifyClientCert), MaxConnections: c.maxConnections, Advertise: c.redisAdvertise})
	if err == nil {
		s.redis.Store(server)
		s.addrs["redis"] = server.Addr()
	}
	return err
}

// awaitReady logs what the node waits for. It fails if the cluster will never take it.
func (s *server) awaitReady(ctx context.Context) error {
	for log, last := s.config.node.Logger, ""; ; {
		switch err := s.pollReady(ctx); {
		case ctx.Err() != nil:
			return nil
		case err == nil:
			log.Info("ready", "try", "kvctl status --addr "+s.listen)
			return nil
		case !errors.Is(err, context.DeadlineExceeded):
			if !kvstore.Retryable(err) || !sleepContext(ctx, readyPollInterval) {
				return err
			}
		case err.Error() != last:
			last = err.Error()
			log.Warn(strings.TrimSuffix(last, ": "+context.DeadlineExceeded.Error()))
		}
	}
}

func (s *server) pollReady(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, readyPollInterval)
	defer cancel()
	return s.db.Ready(ctx)
}

func (s *server) closeGateways() (err error) {
	if server := s.http.Load(); server != nil {
		ctx, cancel := context.WithTimeout(context.Background(), httpShutdownTimeout)
		defer cancel()
		server.Shutdown(ctx) // a caller that is too slow is no failure of the node
		err = server.Close()
	}
	if server := s.redis.Load(); server != nil {
		err = errors.Join(err, server.Close())
	}
	s.http.Store(nil)
	s.redis.Store(nil)
	return err
}

func (s *server) close() error {
	err := s.closeGateways()
	if s.db != nil {
		err = errors.Join(err, s.db.Close())
	}
	return err
}
