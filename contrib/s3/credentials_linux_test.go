package s3_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/minio/minio-go/v7/pkg/signer"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/contrib/s3"
)

// A mock is a bucket that notes who signs, a token service that names its keys after the token or the caller, and the
// credentials service of a container.
type mock struct {
	*httptest.Server
	t *testing.T

	mu       sync.Mutex
	lifetime time.Duration // of the next keys; 0 refuses
	expired  bool          // the bucket says so of the next request's token
	assumed  int
	session  string
	last     *http.Request // to the bucket
}

// newMock also stands in for the metadata service, and fails the test if that is asked.
func newMock(t *testing.T) *mock {
	m := &mock{t: t, lifetime: time.Hour}
	m.Server = httptest.NewServer(m)
	t.Cleanup(m.Close)
	metadata := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		t.Errorf("the metadata service is asked for %s", r.URL)
	}))
	t.Cleanup(metadata.Close)
	t.Setenv("AWS_EC2_METADATA_SERVICE_ENDPOINT", metadata.URL)
	t.Setenv("AWS_ENDPOINT_URL_STS", m.URL)
	return m
}

var signedBy = regexp.MustCompile(`Credential=([^/]*)|$`)

func keyOf(r *http.Request) string {
	return signedBy.FindStringSubmatch(r.Header.Get("Authorization"))[1]
}

func (m *mock) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	m.mu.Lock()
	defer m.mu.Unlock()
	expiration := time.Now().Add(m.lifetime).UTC().Format(time.RFC3339Nano)
	switch {
	case r.URL.Path == "/container":
		fmt.Fprintf(w, `{"AccessKeyId": %q, "SecretAccessKey": "secret", "Token": "session", "Expiration": %q}`, r.Header.Get("Authorization"), expiration)
	case r.Method != http.MethodPost && m.expired:
		m.expired = false
		http.Error(w, "<Error><Code>ExpiredToken</Code></Error>", http.StatusBadRequest)
	case r.Method != http.MethodPost:
		m.last = r
		w.WriteHeader(http.StatusNoContent)
	case m.lifetime == 0 || r.FormValue("RoleArn") != os.Getenv("AWS_ROLE_ARN") && r.FormValue("RoleArn") != "arn:profile":
		http.Error(w, "<ErrorResponse><Error><Code>Refused</Code><Message>the service refuses</Message></Error></ErrorResponse>", http.StatusForbidden)
	default:
		m.assumed++
		m.session = r.FormValue("RoleSessionName")
		key := r.FormValue("WebIdentityToken")
		if key == "" {
			key = "role-of-" + keyOf(r)
		}
		fmt.Fprintf(w, `<%[1]sResponse xmlns="https://sts.amazonaws.com/doc/2011-06-15/"><%[1]sResult><Credentials>
			<AccessKeyId>%[2]s</AccessKeyId><SecretAccessKey>secret</SecretAccessKey><SessionToken>session</SessionToken><Expiration>%[3]s</Expiration>
			</Credentials></%[1]sResult></%[1]sResponse>`, r.FormValue("Action"), key, expiration)
	}
}

func (m *mock) grant(lifetime time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.lifetime = lifetime
}

func (m *mock) url() string { return "s3://test/a?endpoint=" + m.URL }

// write makes a file, or replaces it, and names it in a variable.
func (m *mock) write(variable, text string) (file string) {
	file = filepath.Join(os.Getenv("HOME"), variable)
	require.NoError(m.t, os.WriteFile(file, []byte(text), 0o700))
	m.t.Setenv(variable, file)
	return file
}

// request makes one, and gives it as the bucket has got it.
func (m *mock) request(b *s3.Bucket) *http.Request {
	require.NoError(m.t, b.Delete(m.t.Context(), "object"))
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.last
}

// signerOf makes a request, and gives its key and session token.
func (m *mock) signerOf(b *s3.Bucket) string {
	r := m.request(b)
	return keyOf(r) + " " + r.Header.Get("X-Amz-Security-Token")
}

// minio-go 1321: a role that was assumed for each request. Dragonfly 7666: one that was never renewed.
func TestARoleIsAssumedAndRenewed(t *testing.T) {
	isolated(t, func(m *mock) {
		t.Setenv("AWS_WEB_IDENTITY_TOKEN_FILE", "missing")
		t.Setenv("AWS_ROLE_ARN", "arn:role")
		_, err := s3.Open(m.url())
		require.ErrorIs(t, err, kvstore.ErrInvalid)

		m.write("AWS_WEB_IDENTITY_TOKEN_FILE", "first\n")
		b := open(t, m.url())
		m.grant(0)
		require.ErrorContains(t, b.Delete(t.Context(), "object"), "the service refuses")
		m.grant(time.Nanosecond)
		require.Equal(t, "first session", m.signerOf(b))

		m.write("AWS_WEB_IDENTITY_TOKEN_FILE", "second")
		m.grant(time.Hour)
		for range 3 {
			require.Equal(t, "second session", m.signerOf(b))
		}
		require.Equal(t, 2, m.assumed)
	})
}

func TestAnEmptyTokenIsNotSent(t *testing.T) {
	isolated(t, func(m *mock) {
		file := m.write("AWS_WEB_IDENTITY_TOKEN_FILE", "\n")
		b := open(t, m.url())
		require.ErrorContains(t, b.Delete(t.Context(), "object"), file+" is empty")
		require.Zero(t, m.assumed)

		m.write("AWS_WEB_IDENTITY_TOKEN_FILE", "first")
		require.Equal(t, "first session", m.signerOf(b))
	})
}

func TestATokenThatTheBucketCallsExpiredIsRenewed(t *testing.T) {
	isolated(t, func(m *mock) {
		m.write("AWS_WEB_IDENTITY_TOKEN_FILE", "first")
		b := open(t, m.url())
		expire := func() {
			m.mu.Lock()
			m.expired = true
			m.mu.Unlock()
			require.Error(t, b.Delete(t.Context(), "object"))
		}
		expire()
		m.write("AWS_WEB_IDENTITY_TOKEN_FILE", "second")
		require.Equal(t, "second session", m.signerOf(b))
		expire()
		m.grant(0)
		require.Equal(t, "second session", m.signerOf(b), "the last credentials serve while the token service refuses")
	})
}

func TestTheSessionOfARoleHasTheGivenName(t *testing.T) {
	isolated(t, func(m *mock) {
		m.write("AWS_WEB_IDENTITY_TOKEN_FILE", "first")
		t.Setenv("AWS_ROLE_ARN", "arn:role")
		t.Setenv("AWS_ROLE_SESSION_NAME", "shop@pod+1")
		require.Equal(t, "first session", m.signerOf(open(t, m.url())))
		require.Equal(t, "shop@pod+1", m.session)
	})
}

func TestACredentialsFileIsReadAgainWhenItChanges(t *testing.T) {
	isolated(t, func(m *mock) {
		_, err := s3.Open(m.url())
		require.ErrorContains(t, err, "AWS_SHARED_CREDENTIALS_FILE")

		t.Setenv("AWS_PROFILE", "shop")
		write := func(text string) string { return m.write("AWS_SHARED_CREDENTIALS_FILE", text) }
		file := write("[shop]\n")
		b := open(t, m.url())
		require.ErrorContains(t, b.Delete(t.Context(), "object"), "reading "+file)
		for _, id := range []string{"one", "two"} {
			write(fmt.Sprintf("[shop]\naws_access_key_id = %s\naws_secret_access_key = secret\naws_session_token = of-%[1]s\n", id))
			require.Equal(t, id+" of-"+id, m.signerOf(b))
			write("[sh")
			require.Equal(t, id+" of-"+id, m.signerOf(b), "a file that is half written changes nothing")
		}
	})
}

const keyLines = "aws_access_key_id = id\naws_secret_access_key = secret\n"

func TestEachSourceOfCredentials(t *testing.T) {
	isolated(t, func(m *mock) {
		credentials := func(text string) { m.write("AWS_SHARED_CREDENTIALS_FILE", text) }
		for _, c := range []struct {
			name, signer string
			arrange      func(setenv func(name, value string))
		}{
			{"variables with newlines, and a profile that is missing", "id token", func(setenv func(string, string)) {
				setenv("AWS_ACCESS_KEY_ID", "id\n")
				setenv("AWS_SECRET_ACCESS_KEY", "secret\n")
				setenv("AWS_SESSION_TOKEN", "token\n")
				setenv("AWS_PROFILE", "missing")
			}},
			{"a token without a role, at the bucket's server", "token session", func(setenv func(string, string)) {
				m.write("AWS_WEB_IDENTITY_TOKEN_FILE", "token")
				setenv("AWS_ENDPOINT_URL_STS", "")
				setenv("AWS_USE_DUALSTACK_ENDPOINT", "true")
			}},
			{"names in capitals", "ID ", func(func(string, string)) { credentials("[default]\n" + strings.ToUpper(keyLines)) }},
			{"a byte order mark", "id ", func(func(string, string)) { credentials("\ufeff[default]\n" + keyLines) }},
			{"a section as in the other file", "id ", func(setenv func(string, string)) {
				credentials("[profile shop]\n" + keyLines)
				setenv("AWS_PROFILE", "shop")
			}},
			{"a profile with a role", "role-of-id session", func(setenv func(string, string)) {
				credentials("[base]\n" + keyLines)
				m.write("AWS_CONFIG_FILE", "[default]\nrole_arn = arn:profile\nsource_profile = base\n")
				setenv("AWS_ENDPOINT_URL_STS", m.Listener.Addr().String())
			}},
			{"a profile with a token", "token session", func(func(string, string)) {
				m.write("AWS_CONFIG_FILE", "[default]\nrole_arn = arn:profile\nweb_identity_token_file = "+m.write("TOKEN", "token\n"))
			}},
			{"a process without arguments", "printed ", func(func(string, string)) {
				program := m.write("PROGRAM", `#!/bin/sh
					echo '{"Version": 1, "AccessKeyId": "printed", "SecretAccessKey": "secret"}'`)
				credentials("[default]\ncredential_process = " + program)
			}},
			{"a container", "pod session", func(setenv func(string, string)) {
				setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", m.URL+"/container")
				m.write("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", "pod")
			}},
		} {
			t.Run(c.name, func(t *testing.T) {
				m.t = t
				c.arrange(t.Setenv)
				require.Equal(t, c.signer, m.signerOf(open(t, m.url())))
			})
		}
	})
}

func TestTheMetadataServiceIsNeverAsked(t *testing.T) {
	isolated(t, func(m *mock) {
		t.Setenv("AWS_EC2_METADATA_DISABLED", "false")
		t.Setenv("AWS_DEFAULTS_MODE", "auto")
		for _, profile := range []string{"", "[default]\nrole_arn = arn:profile\ncredential_source = Ec2InstanceMetadata\n"} {
			m.write("AWS_CONFIG_FILE", profile)
			_, err := s3.Open(m.url())
			require.ErrorContains(t, err, "metadata service is never asked")
		}
		m.write("AWS_SHARED_CREDENTIALS_FILE", "")
		require.ErrorContains(t, open(t, m.url()).Delete(t.Context(), "object"), "metadata service is never asked")
	})
}

func TestASecretIsTakenWhole(t *testing.T) {
	isolated(t, func(m *mock) {
		for _, secret := range []string{"made#up", "made;up", `made-up\`} {
			m.write("AWS_SHARED_CREDENTIALS_FILE", "[default]\naws_secret_access_key = "+secret+"\naws_access_key_id = id # a comment\n")
			b := open(t, m.url())
			// The signature has the second in it, which may have passed before the request is signed again here.
			require.Eventually(t, func() bool {
				got := m.request(b)
				again := http.Request{Method: got.Method, URL: got.URL, Host: got.Host, Header: http.Header{"X-Amz-Content-Sha256": got.Header["X-Amz-Content-Sha256"]}}
				return signer.SignV4(again, "id", secret, "", "us-east-1").Header.Get("Authorization") == got.Header.Get("Authorization")
			}, 30*time.Second, time.Millisecond, secret)
		}
	})
}

func TestNoErrorShowsASecret(t *testing.T) {
	isolated(t, func(m *mock) {
		for _, text := range []string{
			"[default]\naws_access_key_id = id\naws_secret_access_key =\nhunter2\n",
			"[default]\naws_access_key_id = id\nhunter2\n",
			"[default]\nretry_mode = standard\n  hunter2\n",
			"[default]\ncredential_process = echo hunter2\n",
			"[default]\nrole_arn = arn:profile\nsource_profile = base\n[base]\ncredential_process = echo hunter2\n",
		} {
			file := m.write("AWS_SHARED_CREDENTIALS_FILE", text)
			err := open(t, m.url()).Delete(t.Context(), "object")
			require.ErrorContains(t, err, file, text)
			require.NotContains(t, err.Error(), "hunter2")
		}
	})
}

func TestTheEndpointAndTheRegionAreFoundAsAmazonDoes(t *testing.T) {
	isolated(t, func(m *mock) {
		const nobody = "http://127.0.0.1:1"
		setKeys(t)
		m.write("AWS_CONFIG_FILE", "[default]\nregion = of-profile\nendpoint_url = "+m.URL)
		require.Contains(t, m.request(open(t, "s3://test/a")).Header.Get("Authorization"), "/of-profile/")

		withServices := "[default]\nendpoint_url = " + nobody + "\nservices = own\n[services own]\ns3 =\n  endpoint_url = "
		m.write("AWS_CONFIG_FILE", withServices+m.URL)
		m.request(open(t, "s3://test/a"))

		m.write("AWS_CONFIG_FILE", withServices+nobody)
		t.Setenv("AWS_ENDPOINT_URL", m.URL)
		m.request(open(t, "s3://test/a"))

		t.Setenv("AWS_ENDPOINT_URL", nobody)
		t.Setenv("AWS_ENDPOINT_URL_S3", m.URL)
		m.request(open(t, "s3://test/a"))
		t.Setenv("AWS_PROFILE", "missing")
		m.request(open(t, "s3://test/a"))
	})
}
