package launch

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/client"
)

// nodeVariable is the environment variable that makes the test binary run as a node. Its value is a Node in JSON.
const nodeVariable = "KVSTORE_TEST_NODE"

// A Node holds a cluster member's configuration and its current process. The process runs the test binary, which
// must call ServeIfChildProcess.
type Node struct {
	ID, Dir, Addr string
	Seeds         []string
	Partitions    int
	*Process      `json:"-"`
}

// NewNodes configures n nodes without starting them. The first node is the seed through which the others join.
func NewNodes(t testing.TB, n int) (nodes []*Node) {
	for i := range n {
		nodes = append(nodes, &Node{ID: fmt.Sprint("n", i), Dir: t.TempDir(), Addr: FreeAddr(t)})
		if i > 0 {
			nodes[i].Seeds = []string{nodes[0].Addr}
		}
	}
	return nodes
}

// Start starts a new process for the node, and does not wait for it.
func (n *Node) Start(t testing.TB) {
	t.Helper()
	settings, err := json.Marshal(n)
	require.NoError(t, err)
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), nodeVariable+"="+string(settings))
	n.Process = Start(t, n.ID, cmd)
}

// ServeIfChildProcess returns immediately unless this process was started by Node.Start. In that case it opens the node,
// calls serve if it is not nil, and exits when standard input closes, which also happens if the test dies.
func ServeIfChildProcess(serve func(*kvstore.DB) error) {
	settings := os.Getenv(nodeVariable)
	if settings == "" {
		return
	}
	if err := serveNode(settings, serve); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}

func serveNode(settings string, serve func(*kvstore.DB) error) error {
	var n Node
	if err := json.Unmarshal([]byte(settings), &n); err != nil {
		return err
	}
	db, err := kvstore.Open(n.Dir, &kvstore.Options{NodeID: n.ID, Listen: n.Addr, Seeds: n.Seeds, Partitions: n.Partitions,
		MemoryBytes: 64 << 20, MaxRequest: 3 * time.Second, GossipInterval: 200 * time.Millisecond, SuspectAfter: time.Second})
	if err != nil {
		return err
	}
	if serve != nil {
		err = serve(db)
	}
	if err == nil {
		_, err = io.Copy(io.Discard, os.Stdin)
	}
	return errors.Join(err, db.Close())
}

// Dial returns a client as soon as one of the nodes answers.
func Dial(t testing.TB, o *client.Options, nodes ...*Node) (c *client.Client) {
	t.Helper()
	var addrs []string
	for _, n := range nodes {
		addrs = append(addrs, n.Addr)
	}
	require.Eventually(t, func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		var err error
		c, err = client.Dial(ctx, addrs, o)
		return err == nil
	}, 2*time.Minute, 50*time.Millisecond)
	t.Cleanup(func() { require.NoError(t, c.Close()) })
	return c
}
