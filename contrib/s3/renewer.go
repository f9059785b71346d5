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
	// renewalWaitTimeout leaves a request the time to go on with the old credentials. The renewal goes on without it.
	renewalWaitTimeout = 4 * time.Second
	// renewalRetryDelay is the pause after a renewal has failed, while the old credentials still hold.
	renewalRetryDelay = 10 * time.Second
)

// A credentialRenewer gives the S3 client the credentials of a source. It renews them before they expire and when a file changes,
// and goes on with the last ones while they hold, if a token service is away or a file is half written.
// The client calls it under a lock.
type credentialRenewer struct {
	errorPrefix string
	files       []string
	newProvider func() aws.CredentialsProvider // as the files are now

	fileContents []string // that source was opened with
	source       *aws.CredentialsCache
	last         aws.Credentials
	renewAt      time.Time // or zero
	renewing     bool      // what source has, or is about to get, is newer than last
}

func (r *credentialRenewer) hasValidCredentials() bool { return r.last.HasKeys() && !r.last.Expired() }

// readFiles gives their contents, since a key of the same length may be written within one tick of a file's time.
func (r *credentialRenewer) readFiles() (texts []string) {
	for _, name := range r.files {
		text, _ := os.ReadFile(name) // a file that has gone has changed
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
		if !r.hasValidCredentials() { // The cause is not wrapped, since a file that is missing must not pass for a missing object.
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
	if !fresh.HasKeys() { // the client would go on unsigned
		return errors.New("there is no key")
	}
	r.last = fresh
	r.renewAt = time.Time{}
	if fresh.CanExpire {
		r.renewAt = fresh.Expires.Add(-time.Until(fresh.Expires) / 5)
	}
	return nil
}

// ensureCache puts no cache around another one, which could then not be emptied.
func ensureCache(source aws.CredentialsProvider) *aws.CredentialsCache {
	if cache, ok := source.(*aws.CredentialsCache); ok {
		return cache
	}
	return aws.NewCredentialsCache(source)
}

// withoutSecrets words an error of Amazon's library, which reaches the log and the status. That library quotes
// a faulty setting along with the lines that seem to continue it.
func withoutSecrets(err error) string {
	text := strings.ReplaceAll(err.Error(), ": \n ", ": ")
	text, _, _ = strings.Cut(text, "\n")
	text, _, _ = strings.Cut(text, `\n`)
	return text
}
