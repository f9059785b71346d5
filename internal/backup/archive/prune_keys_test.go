package archive

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"
)

// While keys are rotated, one node may upload with a key that another does not have yet. The second node cannot
// tell what that upload holds or depends on, so it must not delete anything.
func TestPrunerThatLacksAKeyDeletesNothing(t *testing.T) {
	oldSecret := bytes.Repeat([]byte("o"), minKeyBytes)
	newSecret := bytes.Repeat([]byte("n"), minKeyBytes)
	bothKeys, err := NewKeys([][]byte{newSecret, oldSecret})
	require.NoError(t, err)
	r := trio{newLone(t, oldSecret)}
	withOldKey := r.BucketClient
	withBothKeys := NewBucketClient(r.bucket, bothKeys)

	record := plain("k", 12, nil)
	r.scan(ownerA, BaseBackup, 11, 11)
	obsolete := r.logSegment(ownerA, 10, 20, record)
	r.logSegment(ownerA, 20, 100)
	r.scan(ownerA, BaseBackup, 40, 35, record)
	r.BucketClient = withBothKeys
	r.logSegment(ownerA, 100, 110, plain("rotated", 105, nil))
	before := r.objects()

	r.BucketClient = withOldKey
	require.NoError(t, r.prune(50))
	require.Equal(t, before, r.objects())

	r.BucketClient = withBothKeys
	require.NoError(t, r.prune(50))
	require.NotContains(t, r.objects(), obsolete.String(), "a pruner with both keys has something to delete")
	require.Equal(t, []string{"k", "rotated"}, r.keysAt(110))
}
