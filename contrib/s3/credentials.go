package s3

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/minio/minio-go/v7/pkg/credentials"
)

const (
	// renewWithin leaves a request the time to go on with the old credentials.
	renewWithin = 4 * time.Second
	// renewAgain is the pause after a renewal has failed, while the old credentials still hold.
	renewAgain = 10 * time.Second
)

// findCredentials takes the first source that the environment names. The client's own chain is not used, since that
// asks the metadata service of an instance. sts is the default address at which a role is assumed.
func findCredentials(sts string) (*credentials.Credentials, error) {
	id, secret := strings.TrimSpace(os.Getenv("AWS_ACCESS_KEY_ID")), strings.TrimSpace(os.Getenv("AWS_SECRET_ACCESS_KEY"))
	switch tokenFile := os.Getenv("AWS_WEB_IDENTITY_TOKEN_FILE"); {
	case id != "" && secret != "":
		return credentials.NewStaticV4(id, secret, os.Getenv("AWS_SESSION_TOKEN")), nil
	case id != "" || secret != "":
		return nil, invalidf("the bucket needs both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or neither")
	case tokenFile != "":
		return ofRole(tokenFile, sts)
	}
	file := os.Getenv("AWS_SHARED_CREDENTIALS_FILE")
	if home, err := os.UserHomeDir(); file == "" && err == nil {
		file = filepath.Join(home, ".aws", "credentials")
	}
	if _, err := os.ReadFile(file); err != nil {
		return nil, invalidf("the bucket needs credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, AWS_WEB_IDENTITY_TOKEN_FILE and AWS_ROLE_ARN, "+
			"or AWS_SHARED_CREDENTIALS_FILE (%v)", err)
	}
	return credentials.New(&renewer{what: "reading " + file, source: &credentialsFile{FileAWSCredentials: credentials.FileAWSCredentials{Filename: file}}}), nil
}

func ofRole(tokenFile, sts string) (*credentials.Credentials, error) {
	readToken := func() (*credentials.WebIdentityToken, error) { // the platform replaces the token before it expires
		token, err := os.ReadFile(tokenFile)
		return &credentials.WebIdentityToken{Token: string(bytes.TrimSpace(token))}, err
	}
	if _, err := readToken(); err != nil {
		return nil, invalidf("AWS_WEB_IDENTITY_TOKEN_FILE: %v", err)
	}
	endpoint, err := parseEndpoint(cmp.Or(os.Getenv("AWS_ENDPOINT_URL_STS"), sts))
	if err != nil {
		return nil, invalidf("write AWS_ENDPOINT_URL_STS as https://HOST:PORT")
	}
	var role source = &credentials.STSWebIdentity{STSEndpoint: endpoint.String(), RoleARN: os.Getenv("AWS_ROLE_ARN"), GetWebIDTokenExpiry: readToken}
	if name := os.Getenv("AWS_ROLE_SESSION_NAME"); name != "" {
		role = namedSession{role, name}
	}
	return credentials.New(&renewer{what: "assuming the role at " + endpoint.Host, source: role}), nil
}

// A source is the part of a credentials.Provider that a renewer needs.
type source interface {
	RetrieveWithCredContext(*credentials.CredContext) (credentials.Value, error)
	IsExpired() bool
}

// A namedSession assumes a role under a name, which the role's trust policy may demand. The client takes such a name only
// in the provider that also asks the metadata service, so the name is put into the request on its way.
type namedSession struct {
	source
	name string
}

func (s namedSession) RetrieveWithCredContext(cc *credentials.CredContext) (credentials.Value, error) {
	client := *cmp.Or(cc.Client, http.DefaultClient)
	client.Transport = sessionNamer{cmp.Or(client.Transport, http.DefaultTransport), s.name}
	return s.source.RetrieveWithCredContext(&credentials.CredContext{Client: &client, Context: cc.Context})
}

// A sessionNamer sets the name of the session in the form that it sends.
type sessionNamer struct {
	next http.RoundTripper
	name string
}

func (n sessionNamer) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.Body == nil { // a redirect has dropped the form
		return n.next.RoundTrip(r)
	}
	defer r.Body.Close()
	named := r.Clone(r.Context())
	if err := named.ParseForm(); err != nil {
		return nil, err
	}
	named.PostForm.Set("RoleSessionName", n.name)
	form := named.PostForm.Encode()
	named.Body, named.GetBody, named.ContentLength = io.NopCloser(strings.NewReader(form)), nil, int64(len(form))
	return n.next.RoundTrip(named)
}

// A credentialsFile also expires when the file changes.
type credentialsFile struct {
	credentials.FileAWSCredentials
	text    []byte // that the credentials were last taken from
	expires bool   // they have come from a process that the file names
}

func (f *credentialsFile) RetrieveWithCredContext(cc *credentials.CredContext) (credentials.Value, error) {
	f.text, _ = os.ReadFile(f.Filename) // the next line reports an error
	value, err := f.FileAWSCredentials.RetrieveWithCredContext(cc)
	f.expires = !value.Expiration.IsZero()
	return value, err
}

// IsExpired compares the contents, since a key of the same length may be written within one tick of the file's time.
func (f *credentialsFile) IsExpired() bool {
	text, _ := os.ReadFile(f.Filename) // a file that has gone has changed
	return !bytes.Equal(text, f.text) || f.expires && f.FileAWSCredentials.IsExpired()
}

// A renewer goes on with the last credentials while they hold, if a token service is away or a file is half written.
// The client calls it under a lock.
type renewer struct {
	what     string
	source   source
	last     credentials.Value
	failedAt time.Time // of the last renewal, or zero
}

func (r *renewer) holds() bool {
	return r.last.AccessKeyID != "" && (r.last.Expiration.IsZero() || time.Now().Before(r.last.Expiration))
}

func (r *renewer) IsExpired() bool {
	if r.failedAt.IsZero() || r.last.Expiration.IsZero() {
		return r.source.IsExpired()
	}
	return !r.holds() || time.Since(r.failedAt) > renewAgain
}

func (r *renewer) Retrieve() (credentials.Value, error) {
	return r.RetrieveWithCredContext(&credentials.CredContext{})
}

func (r *renewer) RetrieveWithCredContext(cc *credentials.CredContext) (credentials.Value, error) {
	ctx, cancel := context.WithTimeout(cmp.Or(cc.Context, context.Background()), renewWithin)
	defer cancel()
	value, err := r.source.RetrieveWithCredContext(&credentials.CredContext{Client: cc.Client, Context: ctx})
	if err == nil && (value.AccessKeyID == "" || value.SecretAccessKey == "") { // the client would go on unsigned
		err = errors.New("there is no key")
	}
	if err == nil {
		r.last, r.failedAt = value, time.Time{}
		return value, nil
	}
	r.failedAt = time.Now()
	if r.holds() {
		return r.last, nil
	}
	return credentials.Value{}, fmt.Errorf("%s: %v", r.what, err) // a file that is missing must not pass for a missing object
}
