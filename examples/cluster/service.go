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
	// maxValueBytes is the most that Options.MaxValueBytes may be.
	maxValueBytes = 8 << 20
	// shutdownTimeout bounds how long a child outlives its parent.
	shutdownTimeout = 5 * time.Second
)

// A nodeConfig is what a child needs to know. It comes in the environment.
type nodeConfig struct {
	ID, Dir, Listen string
	Seeds           []string
	Expect          int
	MaxValueBytes   int
	Partitions      int
	// Cloud is where nodes can be ordered, with -autoscale; MinNodes then stay.
	Cloud    string
	MinNodes int
	// Play gives the node a cable that can be pulled, and its console the buttons.
	Play bool
	// With -regions, Far are the addresses in the other region, and the link to them is cut while CutFile exists.
	Region, CutFile string
	Far             []string
}

// A startupMessage is a child's first and only line on its standard output.
type startupMessage struct {
	HTTP  string // address of the gateway and the console
	API   string // address of the routes of control.go
	Error string // why there are none
	Taken bool   // it is because another process has the node's port
}

// configVariable in the environment makes the process a child.
const configVariable = "KVSTORE_CLUSTER_NODE"

// childConfig reads the configuration of a child; ok is false in the parent.
func childConfig() (c nodeConfig, ok bool) {
	text, ok := os.LookupEnv(configVariable)
	if !ok {
		return c, false
	}
	if err := json.Unmarshal([]byte(text), &c); err != nil {
		panic(fmt.Errorf("%s: %w", configVariable, err))
	}
	return c, true
}

// serveNode opens a node and serves it until in ends. The parent never
// writes there: it ends when the parent says so by closing it, and also when the
// parent dies, however that may happen. So no child is ever left behind.
func serveNode(c nodeConfig, in io.Reader, out io.Writer) error {
	signal.Ignore(os.Interrupt) // a Ctrl-C in the terminal goes to all; the parent decides
	parentGone := make(chan struct{})
	go func() {
		_, _ = io.Copy(io.Discard, in)
		time.AfterFunc(shutdownTimeout, func() { os.Exit(exitFailed) })
		close(parentGone)
	}()

	options := kvstore.Options{
		NodeID: c.ID, Cluster: "demo", Listen: c.Listen, Seeds: c.Seeds, Expect: c.Expect,
		MaxValueBytes: c.MaxValueBytes, Partitions: c.Partitions,
		MemoryBytes: 128 << 20, // all nodes share this machine
		// Quicker than the defaults, so that a short demo shows how a member
		// becomes suspect, then dead.
		GossipInterval: 250 * time.Millisecond, SuspectAfter: 2 * time.Second,
		Logger: slog.New(slog.NewTextHandler(os.Stderr, nil)),
	}
	console := admin.Options{Keys: &admin.Credentials{}, Metrics: admin.RuntimeMetrics} // no tokens, so loopback only
	var plug virtualCable
	if c.Play {
		options.Transport = plug.transport()
		console.ConsoleModule = panelModule
	}
	if c.Region != "" {
		options.DataCenter = c.Region
		options.Read = kvstore.LocalQuorum
		options.Write = kvstore.LocalQuorum
		options.Transport = withRegionLink(plug.transport(), c)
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
