package s3

import (
	"context"
	"crypto/fips140"
	"errors"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sts"

	"example.com/kvstore/internal/base/secret"
)

// checkSigningKey returns an error if signing a request with the secret access key would panic, as it does with a short
// key under GODEBUG=fips140=only.
func checkSigningKey(key string) error {
	// Signature Version 4 puts this prefix before the key.
	if secret.TooShortForFIPS("AWS4" + key) {
		return errors.New("the secret access key is too short for GODEBUG=fips140=only; use one of at least 10 bytes")
	}
	return nil
}

// checkCallersClient returns an error if the client that was passed to New would panic under GODEBUG=fips140=only.
func (b *Bucket) checkCallersClient() error {
	if b.creds != nil || !fips140.Enforced() {
		return nil
	}
	key, err := b.client.GetCreds()
	switch {
	case err != nil || key.SignerType.IsAnonymous():
		// A request renews the credentials, or reports that it cannot.
		return nil
	case key.SignerType.IsV2():
		return errors.New("GODEBUG=fips140=only forbids Signature Version 2; use version 4")
	}
	return checkSigningKey(key.SecretAccessKey)
}

// checkSTSSigningKey applies checkSigningKey to the credentials with which an STS client assumes a role.
func checkSTSSigningKey(o *sts.Options) {
	source := o.Credentials
	if source == nil {
		return
	}
	o.Credentials = aws.CredentialsProviderFunc(func(ctx context.Context) (aws.Credentials, error) {
		found, err := source.Retrieve(ctx)
		if err != nil {
			return found, err
		}
		return found, checkSigningKey(found.SecretAccessKey)
	})
}
