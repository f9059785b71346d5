package kvstore_test

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
)

// TestReadmeExample runs the README's example, with a check after each call.
func TestReadmeExample(t *testing.T) {
	ctx := t.Context()
	dir := t.TempDir()
	addr := "127.0.0.1:0"
	secret := []byte("the secret of this cluster")
	first, err := kvstore.Open("", &kvstore.Options{Listen: addr, ClusterKey: secret})
	require.NoError(t, err)
	defer first.Close()
	status, err := first.Status(ctx)
	require.NoError(t, err)
	peers := []string{status.Members[0].Addr}

	db, err := kvstore.Open(dir, &kvstore.Options{Listen: addr, Seeds: peers, ClusterKey: secret})
	require.NoError(t, err)
	defer db.Close()
	err = db.Ready(ctx)
	require.NoError(t, err)

	_, err = db.Put(ctx, "greeting", []byte("hello"), kvstore.All)
	require.NoError(t, err)
	item, err := db.Get(ctx, "greeting", kvstore.One)
	require.NoError(t, err)
	require.Equal(t, "hello", string(item.Value))
	_, err = first.Get(ctx, "greeting", kvstore.One)
	require.NoError(t, err, "the node has joined the first one")

	err = db.Delete(ctx, "greeting", kvstore.Quorum)
	require.NoError(t, err)
	_, err = first.Get(ctx, "greeting")
	require.ErrorIs(t, err, kvstore.ErrNotFound)
}

func TestReadmeShowsTheTestedExample(t *testing.T) {
	readme, err := os.ReadFile("README.md")
	require.NoError(t, err)
	source, err := os.ReadFile("readme_test.go")
	require.NoError(t, err)
	_, example, found := strings.Cut(string(readme), "```go")
	require.True(t, found)
	example, _, _ = strings.Cut(example, "```")
	rest := string(source)
	for line := range strings.Lines(example) {
		statement, _, _ := strings.Cut(line, "//")
		_, rest, found = strings.Cut(rest, strings.TrimSpace(statement))
		require.True(t, found, "TestReadmeExample lacks this line, or has it in another order: %s", line)
	}
}
