package main

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
)

func TestArchiveURLRequestsServerSideEncryption(t *testing.T) {
	t.Setenv("AWS_ACCESS_KEY_ID", "id")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "secret")
	t.Setenv("AWS_EC2_METADATA_DISABLED", "true")
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		assert.Equal(t, "aws:kms", r.Header.Get("X-Amz-Server-Side-Encryption"))
		assert.Equal(t, "alias/shop", r.Header.Get("X-Amz-Server-Side-Encryption-Aws-Kms-Key-Id"))
		// With KMS, the ETag is not the object's checksum.
		w.Header().Set("X-Amz-Server-Side-Encryption", "aws:kms")
		w.Header().Set("ETag", `"1234"`)
	}))
	defer server.Close()
	url := "s3://test/a?endpoint=" + server.URL
	bucket, err := openBucket("--archive", url+"&sse=aws:kms&sse_kms_key_id=alias/shop")
	require.NoError(t, err)
	require.NoError(t, bucket.Put(t.Context(), "name", []byte("a")))

	_, err = openBucket("--archive", url+"&sse=kms")
	require.ErrorIs(t, err, kvstore.ErrInvalid)
}
