//go:build system || invariants

package upgrade

import (
	"archive/zip"
	"bytes"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/kvtest"
)

// bucketDir is the directory in a zip file that holds the bucket's objects.
const bucketDir = "bucket/"

// saveDisks writes the disks of a stopped cluster into a zip file, each under its node's id, and beside them the
// objects of its bucket, if it has one.
func saveDisks(c *kvtest.Cluster, name string, objects map[string][]byte) {
	var b bytes.Buffer
	w := zip.NewWriter(&b)
	for _, n := range c.Nodes() {
		saveTree(c.T, w, n, "/")
	}
	for _, object := range slices.Sorted(maps.Keys(objects)) {
		to, err := w.Create(bucketDir + object)
		require.NoError(c.T, err)
		_, err = to.Write(objects[object])
		require.NoError(c.T, err)
	}
	require.NoError(c.T, w.Close())
	require.NoError(c.T, os.WriteFile(name, b.Bytes(), 0o644))
}

func saveTree(t testing.TB, w *zip.Writer, n *kvtest.Node, name string) {
	info, err := n.Disk().Stat(name)
	require.NoError(t, err)
	if info.Dir {
		entries, err := n.Disk().List(name)
		require.NoError(t, err)
		for _, e := range entries {
			saveTree(t, w, n, path.Join(name, e))
		}
		return
	}
	from, err := n.Disk().Open(name)
	require.NoError(t, err)
	defer from.Close()
	to, err := w.Create(n.ID() + name)
	require.NoError(t, err)
	_, err = io.Copy(to, io.NewSectionReader(from, 0, info.Size))
	require.NoError(t, err)
}

// loadBucket returns a bucket with the objects that saveDisks wrote.
func loadBucket(t *testing.T, name string) *kvtest.Bucket {
	r, err := zip.OpenReader(name)
	require.NoError(t, err)
	defer r.Close()
	bucket := new(kvtest.Bucket)
	for _, f := range r.File {
		if object, ok := strings.CutPrefix(f.Name, bucketDir); ok {
			content, err := fs.ReadFile(r, f.Name)
			require.NoError(t, err)
			require.NoError(t, bucket.Put(t.Context(), object, content))
		}
	}
	return bucket
}
