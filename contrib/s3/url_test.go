package s3

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// A URL is signed without a request once its region is known, so the test sends none.
func TestAmazonIsAddressedAsTheURLSays(t *testing.T) {
	t.Setenv("AWS_ACCESS_KEY_ID", "id")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "secret")
	t.Setenv("AWS_REGION", "")
	t.Setenv("AWS_DEFAULT_REGION", "sa-east-1")
	t.Setenv("AWS_ENDPOINT_URL", "")
	t.Setenv("AWS_ENDPOINT_URL_S3", "")
	t.Setenv("AWS_CONFIG_FILE", "missing")
	t.Setenv("AWS_USE_DUALSTACK_ENDPOINT", "")
	for query, host := range map[string]string{
		"":                                    "test.s3.sa-east-1.amazonaws.com",
		"region=eu-west-1":                    "test.s3.eu-west-1.amazonaws.com",
		"endpoint=s3.eu-west-1.amazonaws.com": "test.s3.eu-west-1.amazonaws.com",
		"endpoint=s3.dualstack.eu-west-1.amazonaws.com": "test.s3.dualstack.eu-west-1.amazonaws.com",
	} {
		b, err := Open("s3://test/a?" + query)
		require.NoError(t, err)
		signed, err := b.client.PresignedGetObject(t.Context(), "test", "object", time.Minute, nil)
		require.NoError(t, err)
		require.Equal(t, host, signed.Host)
	}
}
