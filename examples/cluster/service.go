package main

import (
	"context"
	"log/slog"
	"os"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/admin"
	"example.com/kvstore/examples/cluster/internal/rig"
	"example.com/kvstore/gateway"
)

// drainTimeout limits how long running HTTP requests may delay the shutdown.
const drainTimeout = 2 * time.Second

// serve runs one instance of the service until ctx is done. It opens a node, and serves the HTTP API and the console.
//
// To copy it, delete the two steps that are marked "demo only", take the fields of instance from your own
// configuration, and get ctx from signal.NotifyContext.
func serve(ctx context.Context, instance *rig.Instance) error {
	options := &kvstore.Options{
		// With a fixed name, an instance that has lost its disk takes its own place in the cluster again.
		NodeID:  instance.Name,
		Cluster: "demo",
		Listen:  instance.Listen,
		Seeds:   instance.Seeds,
		Expect:  instance.Expect,
		Logger:  slog.New(slog.NewTextHandler(os.Stderr, nil)),
	}
	// The console and the HTTP API have no access tokens, so they are for loopback only.
	console := &admin.Options{Keys: &admin.Credentials{}, Metrics: admin.RuntimeMetrics}

	// Demo only: fit the node to a shared machine, and let the demo cut its network.
	instance.Adjust(options, console)

	db, err := kvstore.Open(instance.Dir, options)
	if err != nil {
		return err
	}
	defer db.Close()

	// The gateway turns HTTP requests into calls such as db.Get and db.Put. Your own handlers can use db in the same way.
	server, err := gateway.Listen("127.0.0.1:0", db, &gateway.Options{Next: admin.Handler(db, console)})
	if err != nil {
		return err
	}
	defer server.Close()

	// Demo only: tell the parent process that this instance is running.
	if err := instance.Attach(db, server.Addr()); err != nil {
		return err
	}

	<-ctx.Done()

	// Running requests still need the node, so the server stops first.
	drain, cancel := context.WithTimeout(context.Background(), drainTimeout)
	defer cancel()
	if err := server.Shutdown(drain); err != nil {
		options.Logger.Warn("some HTTP connections were aborted", "err", err)
	}
	// Unlike Close, Shutdown waits until the cluster can do without this node. Options.StopWithin limits the wait.
	return db.Shutdown(context.Background())
}
