package s3_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/contrib/s3"
)

// A mock is a bucket that notes who signs, and a token service that names its keys after the token.
type mock struct {
	*httptest.Server
	mu       sync.Mutex
	lifetime time.Duration // of the next keys; 0 refuses
	assumed  int
	session  string
	signer   string
}

// newMock leaves no credentials in the environment.
func newMock(t *testing.T) *mock {
	m := &mock{}
	m.Server = httptest.NewServer(m)
	t.Cleanup(m.Close)
	for _, name := range []string{"AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_SHARED_CREDENTIALS_FILE", "AWS_PROFILE", "AWS_ROLE_SESSION_NAME", "AWS_ENDPOINT_URL"} {
		t.Setenv(name, "")
	}
	t.Setenv("AWS_ENDPOINT_URL_STS", m.URL)
	t.Setenv("HOME", t.TempDir())
	t.Setenv("USERPROFILE", os.Getenv("HOME"))
	return m
}

var signedBy = regexp.MustCompile(`Credential=([^/]*)|$`)

func (m *mock) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case r.Method != http.MethodPost:
		m.signer = signedBy.FindStringSubmatch(r.Header.Get("Authorization"))[1] + " " + r.Header.Get("X-Amz-Security-Token")
		w.WriteHeader(http.StatusNoContent)
	case m.lifetime == 0 || r.FormValue("RoleArn") != "arn:role":
		http.Error(w, "<Error><Code>Refused</Code><Message>the service refuses</Message></Error>", http.StatusForbidden)
	default:
		m.assumed++
		m.session = r.FormValue("RoleSessionName")
		fmt.Fprintf(w, `<AssumeRoleWithWebIdentityResponse xmlns="https://sts.amazonaws.com/doc/2011-06-15/"><AssumeRoleWithWebIdentityResult><Credentials>
			<AccessKeyId>%s</AccessKeyId><SecretAccessKey>secret</SecretAccessKey><SessionToken>session</SessionToken><Expiration>%s</Expiration>
			</Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>`,
			r.FormValue("WebIdentityToken"), time.Now().Add(m.lifetime).UTC().Format(time.RFC3339Nano))
	}
}

func (m *mock) grant(lifetime time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.lifetime = lifetime
}

// signerOf makes a request, and gives its key and session token.
func (m *mock) signerOf(t *testing.T, b *s3.Bucket) string {
	require.NoError(t, b.Delete(t.Context(), "object"))
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.signer
}

// minio-go 1321: a role that was assumed for each request. Dragonfly 7666: one that was never renewed.
func TestARoleIsAssumedAndRenewed(t *testing.T) {
	m, token := newMock(t), filepath.Join(t.TempDir(), "token")
	t.Setenv("AWS_WEB_IDENTITY_TOKEN_FILE", token)
	t.Setenv("AWS_ROLE_ARN", "arn:role")
	_, err := s3.Open("s3://test/a?endpoint=" + m.URL)
	require.ErrorIs(t, err, kvstore.ErrInvalid)

	require.NoError(t, os.WriteFile(token, []byte("first\n"), 0o600))
	b := open(t, "s3://test/a?endpoint="+m.URL)
	require.ErrorContains(t, b.Delete(t.Context(), "object"), "the service refuses")
	m.grant(time.Nanosecond)
	require.Equal(t, "first session", m.signerOf(t, b))

	require.NoError(t, os.WriteFile(token, []byte("second"), 0o600))
	m.grant(time.Hour)
	for range 3 {
		require.Equal(t, "second session", m.signerOf(t, b))
	}
	require.Equal(t, 2, m.assumed)
}

func TestTheSessionOfARoleHasTheGivenName(t *testing.T) {
	m, token := newMock(t), filepath.Join(t.TempDir(), "token")
	require.NoError(t, os.WriteFile(token, []byte("first"), 0o600))
	t.Setenv("AWS_WEB_IDENTITY_TOKEN_FILE", token)
	t.Setenv("AWS_ROLE_ARN", "arn:role")
	t.Setenv("AWS_ROLE_SESSION_NAME", "shop@pod+1")
	m.grant(time.Hour)
	require.Equal(t, "first session", m.signerOf(t, open(t, "s3://test/a?endpoint="+m.URL)))
	require.Equal(t, "shop@pod+1", m.session)
}

func TestACredentialsFileIsReadAgainWhenItChanges(t *testing.T) {
	m, file := newMock(t), filepath.Join(t.TempDir(), "credentials")
	_, err := s3.Open("s3://test/a?endpoint=" + m.URL)
	require.ErrorContains(t, err, "AWS_SHARED_CREDENTIALS_FILE")

	t.Setenv("AWS_SHARED_CREDENTIALS_FILE", file)
	t.Setenv("AWS_PROFILE", "shop")
	write := func(text string) { require.NoError(t, os.WriteFile(file, []byte(text), 0o600)) }
	write("[shop]\n")
	b := open(t, "s3://test/a?endpoint="+m.URL)
	require.ErrorContains(t, b.Delete(t.Context(), "object"), "reading "+file)
	for _, id := range []string{"one", "two"} {
		write(fmt.Sprintf("[shop]\naws_access_key_id = %s\naws_secret_access_key = secret\naws_session_token = of-%[1]s\n", id))
		require.Equal(t, id+" of-"+id, m.signerOf(t, b))
		write("[sh")
		require.Equal(t, id+" of-"+id, m.signerOf(t, b), "a file that is half written changes nothing")
	}
}
