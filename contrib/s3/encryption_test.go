package s3_test

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/contrib/s3"
	"example.com/kvstore/kvtest"
)

// startEncryptingServer returns the URL of a bucket whose policy denies uploads without the given encryption.
func startEncryptingServer(t *testing.T, algorithm, keyID string) string {
	const header = "X-Amz-Server-Side-Encryption"
	p := &provider{objects: map[string][]byte{}}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodPut {
			assert.Empty(t, r.Header.Get(header), "S3 rejects the header in a download")
		} else if r.Header.Get(header) != algorithm || r.Header.Get(header+"-Aws-Kms-Key-Id") != keyID {
			http.Error(w, "<Error><Code>AccessDenied</Code><Message>Access Denied</Message></Error>", http.StatusForbidden)
			return
		} else {
			assert.Contains(t, r.Header.Get("Authorization"), "x-amz-server-side-encryption", "the header must be signed")
		}
		p.ServeHTTP(w, r)
	}))
	t.Cleanup(server.Close)
	return "s3://test/a?endpoint=" + server.URL
}

func TestPolicyThatDemandsEncryption(t *testing.T) {
	setKeys(t)
	t.Setenv("AWS_EC2_METADATA_DISABLED", "true")
	const arn = "arn:aws:kms:eu-west-1:111122223333:key/1234abcd"
	for _, c := range []struct{ query, algorithm, keyID string }{
		{"&sse=AES256", "AES256", ""},
		{"&sse=aws:kms", "aws:kms", ""},
		{"&sse=aws:kms&sse_kms_key_id=" + arn, "aws:kms", arn},
		{"&sse=aws%3Akms%3Adsse&sse_kms_key_id=alias%2Fshop", "aws:kms:dsse", "alias/shop"},
	} {
		url := startEncryptingServer(t, c.algorithm, c.keyID)
		require.ErrorContains(t, open(t, url).Put(t.Context(), "name", []byte("a")), "Access Denied")
		bucket := open(t, url+c.query)
		kvtest.CheckBucket(t, bucket, 3)
		// At this size, minio-go would by default upload in parts.
		require.NoError(t, bucket.Put(t.Context(), "large", make([]byte, 17<<20)))
	}
}

func TestBadEncryptionParameters(t *testing.T) {
	setKeys(t)
	for query, want := range map[string]string{
		"sse=":                             "empty or unknown",
		"sse=aes256":                       "use AES256, aws:kms or aws:kms:dsse",
		"sse=AES256&sse=aws:kms":           "twice",
		"sse_kms_key_id=k":                 "needs sse=aws:kms",
		"sse=AES256&sse_kms_key_id=k":      "needs sse=aws:kms",
		"sse=aws:kms&sse_kms_key_id=":      "empty or unknown",
		"sse=aws:kms&sse_kms_key_id=k%0Ax": "ID, alias or ARN",
		"sse=aws:kms&kms_key=k":            "sse_kms_key_id",
	} {
		_, err := s3.Open("s3://test/a?endpoint=127.0.0.1:1&" + query)
		require.ErrorIs(t, err, kvstore.ErrInvalid, query)
		require.ErrorContains(t, err, want, query)
	}
}
