package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/signal"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/admin"
	"example.com/kvstore/gateway"
)

const (
	// maxValueBytes is the highest allowed value of Options.MaxValueBytes.
	maxValueBytes = 8 << 20
	// shutdownTimeout limits how long a child process outlives its parent.
	shutdownTimeout = 5 * time.Second
)

// A nodeConfig configures a child process. It is passed as JSON in an environment variable.
type nodeConfig struct {
	ID, Dir, Listen string
	Seeds           []string
	Expect          int
	MaxValueBytes   int
	Partitions      int
	// These fields are set with -autoscale. Cloud is the address of the simulated cloud provider that starts and
	// stops nodes, and MinNodes is the minimum cluster size.
	Cloud    string
	MinNodes int
	// Play is set in the interactive demo. It lets the user cut the node's network, and adds the demo's buttons to
	// the node's web console.
	Play bool
	// These fields are set with -regions. Far lists the addresses in the other region, and the link to them is cut
	// while CutFile exists.
	Region, CutFile string
	Far             []string
}

// A startupMessage is the only line that a child writes to its standard output.
type startupMessage struct {
	// HTTP is the address of the gateway and the console.
	HTTP string
	// API is the address of the HTTP API through which the parent process controls this child.
	API string
	// Error is the reason why the node failed to start, or "".
	Error string
	// Taken is set if the start failed because the node's port is in use.
	Taken bool
}

// configVariable is the environment variable that holds a nodeConfig. If it is set, the process runs as a child.
const configVariable = "KVSTORE_CLUSTER_NODE"

// nodeConfigFromEnv reads the configuration of a child; ok is false in the parent.
func nodeConfigFromEnv() (c nodeConfig, ok bool) {
	text, ok := os.LookupEnv(configVariable)
	if !ok {
		return c, false
	}
	if err := json.Unmarshal([]byte(text), &c); err != nil {
		panic(fmt.Errorf("%s: %w", configVariable, err))
	}
	return c, true
}

// serveNode opens a node and serves it until the pipe from the parent process reaches EOF. The parent never writes
// to that pipe. EOF arrives when the parent closes the pipe or dies for any reason, so no child is left behind.
func serveNode(c nodeConfig, in io.Reader, out io.Writer) error {
	// Ctrl-C in the terminal may reach every process, but only the parent should handle it.
	signal.Ignore(os.Interrupt)
	parentGone := make(chan struct{})
	go func() {
		_, _ = io.Copy(io.Discard, in)
		time.AfterFunc(shutdownTimeout, func() { os.Exit(exitFailed) })
		close(parentGone)
	}()

	options := kvstore.Options{
		NodeID: c.ID, Cluster: "demo", Listen: c.Listen, Seeds: c.Seeds, Expect: c.Expect,
		MaxValueBytes: c.MaxValueBytes, Partitions: c.Partitions,
		// Keep the memory budget small, because all nodes share one machine.
		MemoryBytes: 128 << 20,
		// Failure detection is faster than by default, so that a short demo shows a member becoming suspect and
		// then dead.
		GossipInterval: 250 * time.Millisecond, SuspectAfter: 2 * time.Second,
		Logger: slog.New(slog.NewTextHandler(os.Stderr, nil)),
	}
	// The console has no access tokens, so it is for loopback only.
	console := admin.Options{Keys: &admin.Credentials{}, Metrics: admin.RuntimeMetrics}
	var plug simulatedNetworkCable
	if c.Play {
		options.Transport = plug.transport()
		console.ConsoleModule = panelModule
	}
	if c.Region != "" {
		options.DataCenter = c.Region
		options.Read = kvstore.LocalQuorum
		options.Write = kvstore.LocalQuorum
		options.Transport = withSimulatedWAN(plug.transport(), c)
	}
	refuse := func(err error) error {
		_ = json.NewEncoder(out).Encode(startupMessage{Error: err.Error(), Taken: errors.Is(err, kvstore.ErrListen)})
		return err
	}

	db, err := kvstore.Open(c.Dir, &options)
	if err != nil {
		return refuse(err)
	}
	defer db.Close()
	server, err := gateway.Listen("127.0.0.1:0", db, &gateway.Options{Next: admin.Handler(db, &console)})
	if err != nil {
		return refuse(err)
	}
	defer server.Close()
	if c.Cloud != "" {
		go runAutoscaler(db, c)
	}
	control, err := serveLocally(0, controlRoutes(db, &plug))
	if err != nil {
		return refuse(err)
	}
	defer control.close()

	if err := json.NewEncoder(out).Encode(startupMessage{HTTP: server.Addr(), API: control.addr}); err != nil {
		return err
	}
	<-parentGone
	return errors.Join(server.Close(), db.Close())
}
