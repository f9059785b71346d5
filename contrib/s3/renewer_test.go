package s3

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/stretchr/testify/require"
)

// The token service takes longer than a request may, and so longer than a request waits for a renewal.
func TestASlowRenewalOutlastsItsRequest(t *testing.T) {
	const requestTime, serviceTime, lifetime = 10 * time.Second, 25 * time.Second, time.Hour
	synctest.Test(t, func(t *testing.T) {
		issued := 0
		service := aws.CredentialsProviderFunc(func(ctx context.Context) (aws.Credentials, error) {
			select {
			case <-time.After(serviceTime):
			case <-ctx.Done():
				return aws.Credentials{}, ctx.Err()
			}
			issued++
			return aws.Credentials{AccessKeyID: fmt.Sprint("key", issued), SecretAccessKey: "secret", CanExpire: true, Expires: time.Now().Add(lifetime)}, nil
		})
		r := &credentialRenewer{newProvider: func() aws.CredentialsProvider { return service }}
		sign := func() (key string, err error) {
			ctx, cancel := context.WithTimeout(t.Context(), requestTime)
			defer cancel()
			value, err := r.RetrieveWithCredContext(&credentials.CredContext{Context: ctx})
			return value.AccessKeyID, err
		}
		requireKey := func(want string) {
			key, err := sign()
			require.NoError(t, err)
			require.Equal(t, want, key)
		}

		_, err := sign()
		require.Error(t, err)
		time.Sleep(serviceTime)
		requireKey("key1")

		time.Sleep(lifetime * 9 / 10)
		require.True(t, r.IsExpired())
		requireKey("key1")
		time.Sleep(serviceTime)
		require.True(t, r.IsExpired())
		requireKey("key2")
	})
}
