package s3

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/minio/minio-go/v7/pkg/credentials"
)

const (
	// renewalWaitTimeout is how long a request waits for new credentials while the old credentials are still valid.
	// The request then uses the old credentials, and the renewal continues in the background.
	renewalWaitTimeout = 4 * time.Second
	// renewalRetryDelay is the delay before a failed renewal is retried, as long as the old credentials are valid.
	renewalRetryDelay = 10 * time.Second
)

// A credentialRenewer adapts an AWS SDK credentials provider for minio-go. It renews the credentials before they
// expire, and whenever a watched file changes. If a renewal fails, for example because STS is down or a file is
// half written, it keeps using the previous credentials until they expire.
//
// It needs no lock, because minio-go serializes its calls.
type credentialRenewer struct {
	errorPrefix string
	files       []string
	// newProvider creates an AWS SDK provider. It is called again when the contents of any path in files have
	// changed.
	newProvider func() aws.CredentialsProvider

	// fileContents holds the contents of the files at the time when source was created.
	fileContents []string
	source       *aws.CredentialsCache
	last         aws.Credentials
	// renewAt is when the next renewal is due, or zero if none is scheduled.
	renewAt time.Time
	// renewing is set while a renewal has begun but has not returned credentials. A renewal that timed out may
	// still fill the cache in the background, so the next attempt must not invalidate the cache again.
	renewing bool
}

func (r *credentialRenewer) hasValidCredentials() bool { return r.last.HasKeys() && !r.last.Expired() }

// readFiles returns the contents of the watched files. Comparing sizes and modification times would miss a key of
// the same length that is written within one clock tick.
func (r *credentialRenewer) readFiles() (texts []string) {
	for _, name := range r.files {
		// Treat an unreadable file as empty, so that its removal counts as a change.
		text, _ := os.ReadFile(name)
		texts = append(texts, string(text))
	}
	return texts
}

func (r *credentialRenewer) IsExpired() bool {
	isDue := !r.renewAt.IsZero() && time.Now().After(r.renewAt)
	return isDue || !r.hasValidCredentials() || !slices.Equal(r.readFiles(), r.fileContents)
}

func (r *credentialRenewer) Retrieve() (credentials.Value, error) {
	return r.RetrieveWithCredContext(&credentials.CredContext{})
}

func (r *credentialRenewer) RetrieveWithCredContext(cc *credentials.CredContext) (credentials.Value, error) {
	ctx := cmp.Or(cc.Context, context.Background())
	if r.hasValidCredentials() {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, renewalWaitTimeout)
		defer cancel()
	}
	if err := r.renew(ctx); err != nil {
		r.renewAt = time.Now().Add(renewalRetryDelay)
		if !r.hasValidCredentials() {
			// Do not wrap err. Callers would mistake the fs.ErrNotExist of a missing credentials file for a missing
			// object.
			return credentials.Value{}, fmt.Errorf("%s: %s", r.errorPrefix, withoutSecrets(err))
		}
	}
	return credentials.Value{AccessKeyID: r.last.AccessKeyID, SecretAccessKey: r.last.SecretAccessKey, SessionToken: r.last.SessionToken,
		SignerType: credentials.SignatureV4}, nil
}

func (r *credentialRenewer) renew(ctx context.Context) error {
	if texts := r.readFiles(); r.source == nil || !slices.Equal(texts, r.fileContents) {
		r.fileContents = texts
		r.source = ensureCache(r.newProvider())
	}
	if !r.renewing {
		r.source.Invalidate()
		r.renewing = true
	}
	fresh, err := r.source.Retrieve(ctx)
	if err != nil {
		return err
	}
	r.renewing = false
	if !fresh.HasKeys() {
		// Without a key, minio-go would send unsigned requests.
		return errors.New("there is no key")
	}
	if err := checkSigningKey(fresh.SecretAccessKey); err != nil {
		return err
	}
	r.last = fresh
	r.renewAt = time.Time{}
	if fresh.CanExpire {
		// Renew after four fifths of the time from now until the credentials expire.
		r.renewAt = fresh.Expires.Add(-time.Until(fresh.Expires) / 5)
	}
	return nil
}

// ensureCache wraps source in a cache unless it already is a cache. With two nested caches, the inner cache could
// not be invalidated.
func ensureCache(source aws.CredentialsProvider) *aws.CredentialsCache {
	if cache, ok := source.(*aws.CredentialsCache); ok {
		return cache
	}
	return aws.NewCredentialsCache(source)
}

// withoutSecrets returns the text of an AWS SDK error, cut to one line so that it is safe for logs and status
// reports. The SDK quotes an invalid setting together with any continuation lines, which may contain secrets.
func withoutSecrets(err error) string {
	text := strings.ReplaceAll(err.Error(), ": \n ", ": ")
	text, _, _ = strings.Cut(text, "\n")
	text, _, _ = strings.Cut(text, `\n`)
	return text
}
