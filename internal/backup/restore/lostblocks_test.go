package restore_test

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestPartialRestoreSkipsBadBlocks flips a bit in a table whose records overwrite and delete older ones.
func TestPartialRestoreSkipsBadBlocks(t *testing.T) {
	const keys = 600
	o := &kvtest.Options{Nodes: 1, Configure: func(_ int, o *kvstore.Options) { o.MemoryBytes = 64 << 20 }}
	withShelf(t, o, func(c *kvtest.Cluster, s *shelf) {
		node := c.Node(0).DB()
		name := func(i int) string { return fmt.Sprintf("key%03d", i) }
		for i := range keys {
			_, err := node.Put(ctx, name(i), []byte("old"))
			require.NoError(c.T, err)
		}
		sim.Flush(c, 0)
		older := sim.TableFilePaths(c, 0)
		want := map[string]string{}
		random := rand.NewChaCha8([32]byte{})
		for i := range keys {
			if i%2 == 0 {
				require.NoError(c.T, node.Delete(ctx, name(i)))
				continue
			}
			value := make([]byte, 1000)
			random.Read(value)
			want[name(i)] = string(value)
			_, err := node.Put(ctx, name(i), value)
			require.NoError(c.T, err)
		}
		sim.Flush(c, 0)
		newer := slices.DeleteFunc(sim.TableFilePaths(c, 0), func(table string) bool { return slices.Contains(older, table) })
		backup := s.take(0)
		c.Stop(0)
		stopped := s.take(0)
		for _, dir := range []string{backup, stopped} {
			table := path.Join(dir, "data", path.Base(newer[0]))
			info, err := s.disk.Stat(table)
			require.NoError(c.T, err)
			require.NoError(c.T, s.disk.Corrupt(table, info.Size/2, 1))
		}

		_, err := s.try(kvstore.RestoreOptions{AllowPartial: true}, backup)
		require.ErrorIs(c.T, err, kvstore.ErrCorrupt)
		_, err = s.try(kvstore.RestoreOptions{}, stopped)
		require.ErrorIs(c.T, err, kvstore.ErrCorrupt)

		var log strings.Builder
		disk, err := s.try(kvstore.RestoreOptions{AllowPartial: true, Logger: slog.New(slog.NewTextHandler(&log, nil))}, stopped)
		require.NoError(c.T, err)
		got := map[string]string{}
		for it, err := range s.open(disk, kvstore.Options{}).Scan(ctx) {
			require.NoError(c.T, err)
			got[it.Key] = string(it.Value)
		}
		var revived, outdated int
		for i := range keys {
			if got[name(i)] == want[name(i)] {
				continue
			}
			require.Equal(c.T, "old", got[name(i)])
			require.Contains(c.T, log.String(), name(i), "each wrong key is reported")
			if i%2 == 0 {
				revived++
			} else {
				outdated++
			}
		}
		require.Positive(c.T, revived)
		require.Positive(c.T, outdated)
		require.Less(c.T, revived+outdated, 25, "the table has about 75 keys")
	})
}
