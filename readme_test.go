package kvstore_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
)

// run is the README's example, character for character.
func run(ctx context.Context, name, dir, addr string, peers []string, secret []byte) (err error) {
	db, err := kvstore.Open(dir, &kvstore.Options{
		NodeID:     name,       // unique and stable, so that a lost disk is rebuilt
		Listen:     addr,       // such as "10.0.0.1:7470"
		Seeds:      peers,      // the addresses of all three instances
		Expect:     len(peers), // a new cluster forms once all have started
		ClusterKey: secret,     // at least 16 bytes, the same in every instance
	})
	if err != nil {
		return err
	}
	// Shutdown closes the node once the cluster can do without it.
	defer func() { err = errors.Join(err, db.Shutdown(context.Background())) }()
	if err := db.Ready(ctx); err != nil {
		return err
	}

	key := "greeting/" + name
	if _, err := db.Put(ctx, key, []byte("hello")); err != nil {
		return err
	}
	item, err := db.Get(ctx, key)
	if err != nil {
		return err
	}
	fmt.Println(string(item.Value))
	return serve(ctx, db) // your service, until it is told to stop
}

// serve stands for the reader's service. It hands its node to the test, and waits until it is told to stop.
func serve(ctx context.Context, db *kvstore.DB) error {
	ctx.Value(servingKey{}).(chan *kvstore.DB) <- db
	<-ctx.Done()
	return nil
}

// servingKey is the context key of a readmeInstance's serving channel.
type servingKey struct{}

// A readmeInstance is one run of the README's example.
type readmeInstance struct {
	serving chan *kvstore.DB // has room for the one node that serve sends
	done    chan struct{}    // closed when run has returned
	err     error            // the result of run, valid once done is closed
	cancel  context.CancelFunc
}

// startReadmeInstance runs the example at peers[i], with an empty directory.
func startReadmeInstance(ctx context.Context, t *testing.T, peers []string, i int) *readmeInstance {
	in := &readmeInstance{serving: make(chan *kvstore.DB, 1), done: make(chan struct{})}
	ctx, in.cancel = context.WithCancel(context.WithValue(ctx, servingKey{}, in.serving))
	dir := t.TempDir()
	go func() {
		defer close(in.done)
		in.err = run(ctx, fmt.Sprint("n", i), dir, peers[i], peers, []byte("the secret of this cluster"))
	}()
	t.Cleanup(func() { in.stop() })
	return in
}

// node waits until the example has made its calls.
func (in *readmeInstance) node(t *testing.T) *kvstore.DB {
	select {
	case db := <-in.serving:
		return db
	case <-in.done:
		require.FailNow(t, "the example ended before it served", "%v", in.err)
		return nil
	}
}

func (in *readmeInstance) stop() error {
	in.cancel()
	<-in.done
	return in.err
}

// TestReadmeExample runs the README's example in three instances, and replaces the disk of one of them.
func TestReadmeExample(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	peers := unusedAddrs(t, 3)
	var instances []*readmeInstance
	for i := range peers {
		instances = append(instances, startReadmeInstance(ctx, t, peers, i))
	}
	var nodes []*kvstore.DB
	for _, in := range instances {
		nodes = append(nodes, in.node(t))
	}

	// Close gives the other members no time to prepare, and the new instance gets an empty directory.
	require.NoError(t, nodes[0].Close())
	_ = instances[0].stop() // Shutdown may fail, because the node is closed already.
	instances[0] = startReadmeInstance(ctx, t, peers, 0)
	nodes[0] = instances[0].node(t)

	// A read at All fails while any owner is missing or has yet to recover its replica.
	require.EventuallyWithT(t, func(t *assert.CollectT) {
		for i := range peers {
			item, err := nodes[0].Get(ctx, fmt.Sprint("greeting/n", i), kvstore.All)
			require.NoError(t, err)
			require.Equal(t, "hello", string(item.Value))
		}
	}, time.Minute, 50*time.Millisecond)
	status, err := nodes[1].Status(ctx)
	require.NoError(t, err)
	require.Len(t, status.Members, len(peers), "the new instance takes the place of the old one")

	var stopping sync.WaitGroup
	for _, in := range instances {
		stopping.Go(func() { assert.NoError(t, in.stop()) })
	}
	stopping.Wait()
}

// unusedAddrs returns n different loopback addresses. It avoids 127.0.0.1 if possible, because outgoing connections
// take their ports there. Importing launch.FreeAddr instead would compile package client again for these tests.
func unusedAddrs(t *testing.T, n int) (addrs []string) {
	for range n {
		l, err := net.Listen("tcp", "127.0.0.2:0")
		if err != nil {
			l, err = net.Listen("tcp", "127.0.0.1:0")
		}
		require.NoError(t, err)
		defer l.Close()
		addrs = append(addrs, l.Addr().String())
	}
	return addrs
}

func TestReadmeShowsTheTestedExample(t *testing.T) {
	readme, err := os.ReadFile("README.md")
	require.NoError(t, err)
	source, err := os.ReadFile("readme_test.go")
	require.NoError(t, err)
	_, example, found := strings.Cut(string(readme), "```go")
	require.True(t, found)
	example, _, _ = strings.Cut(example, "```")

	require.Contains(t, example, "\nfunc run(")
	require.Contains(t, string(source), example)
}
