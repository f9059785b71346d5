package kvtest_test

import (
	"path/filepath"
	"testing"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

func TestBucketsConform(t *testing.T) {
	kvtest.CheckBucket(t, new(kvtest.Bucket), 1100)
	kvtest.CheckBucket(t, kvstore.DirBucket(filepath.Join(t.TempDir(), "new")), 3)
}
