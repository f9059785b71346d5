package kvstore_test

import (
	"context"
	"fmt"
	"log/slog"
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

// TestReadmeExample runs the README's example in three instances at once, which differ only in address and directory.
func TestReadmeExample(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	peers := unusedAddrs(t, 3)

	var instances, calling sync.WaitGroup
	calling.Add(len(peers))
	for _, addr := range peers {
		dir := t.TempDir()
		// A service keeps its node open, so an instance waits until the others have made their calls.
		keepServing := sync.OnceFunc(func() {
			calling.Done()
			calling.Wait()
		})
		instances.Go(func() {
			defer keepServing()
			runReadmeExample(ctx, t, dir, addr, peers, keepServing)
		})
	}
	instances.Wait()
}

// runReadmeExample is the README's example, with a check after each call.
func runReadmeExample(ctx context.Context, t *testing.T, dir, addr string, peers []string, keepServing func()) {
	secret := []byte("the secret of this cluster")

	db, err := kvstore.Open(dir, &kvstore.Options{
		Listen:     addr,
		Seeds:      peers,
		Expect:     len(peers),
		ClusterKey: secret,
		Logger:     slog.Default(),
	})
	if !assert.NoError(t, err) {
		return
	}
	defer db.Close()
	defer keepServing()
	err = db.Ready(ctx)
	if !assert.NoError(t, err) {
		return
	}

	key := "greeting/" + addr
	_, err = db.Put(ctx, key, []byte("hello"))
	assert.NoError(t, err)
	item, err := db.Get(ctx, key, kvstore.Quorum)
	if !assert.NoError(t, err) {
		return
	}
	fmt.Println(string(item.Value))
	assert.Equal(t, "hello", string(item.Value))
	err = db.Delete(ctx, key)
	assert.NoError(t, err)

	_, err = db.Get(ctx, key)
	assert.ErrorIs(t, err, kvstore.ErrNotFound)
	status, err := db.Status(ctx)
	if assert.NoError(t, err) {
		assert.Len(t, status.Members, len(peers), "the instances form one cluster")
	}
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
	_, rest, found := strings.Cut(string(source), "func runReadmeExample")
	require.True(t, found)

	// The options must match exactly, because the README's example fails if it lacks one.
	require.Equal(t, optionsInOpenCall(rest), optionsInOpenCall(example))
	for line := range strings.Lines(example) {
		statement, _, _ := strings.Cut(line, "//")
		_, rest, found = strings.Cut(rest, strings.TrimSpace(statement))
		require.True(t, found, "runReadmeExample lacks this line, or has it in another order: %s", line)
	}
}

// optionsInOpenCall returns the words of the first Options literal in code, without its comments.
func optionsInOpenCall(code string) (words []string) {
	_, literal, _ := strings.Cut(code, "&kvstore.Options{")
	literal, _, _ = strings.Cut(literal, "})")
	for line := range strings.Lines(literal) {
		field, _, _ := strings.Cut(line, "//")
		words = append(words, strings.Fields(field)...)
	}
	return words
}
