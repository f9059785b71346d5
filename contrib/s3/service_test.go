package s3

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
)

func TestOpenBucket(t *testing.T) {
	t.Setenv("AWS_ACCESS_KEY_ID", "id")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "secret")
	t.Setenv("AWS_CONFIG_FILE", "missing")
	t.Setenv("AWS_SHARED_CREDENTIALS_FILE", "missing")
	t.Setenv("AWS_EC2_METADATA_DISABLED", "true")
	// Opening a bucket sends no request.
	b, err := OpenBucket("s3://test/prefix?endpoint=127.0.0.1:1")
	require.NoError(t, err)
	require.IsType(t, &Bucket{}, b)

	b, err = OpenBucket("file:///archive")
	require.ErrorIs(t, err, kvstore.ErrInvalid)
	// require.Nil would also accept an interface that holds a nil pointer.
	require.True(t, b == nil)
}
