package s3

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/credentials/ec2rolecreds"
	"github.com/aws/aws-sdk-go-v2/credentials/endpointcreds"
	"github.com/aws/aws-sdk-go-v2/credentials/stscreds"
	"github.com/aws/aws-sdk-go-v2/service/sts"
	"github.com/minio/minio-go/v7/pkg/credentials"
)

// findCredentials takes the first source that is there. Amazon's library is stricter about a key and a role in the
// environment than nodes that run may be, so only profiles and containers are left to its search. stsOptions
// adjusts each client that assumes a role.
func findCredentials(settings aws.Config, configureSTS func(*sts.Options)) (*credentials.Credentials, error) {
	variable := func(name string) string { return strings.TrimSpace(os.Getenv(name)) }
	id := variable("AWS_ACCESS_KEY_ID")
	secret := variable("AWS_SECRET_ACCESS_KEY")
	switch token := tokenFile(os.Getenv("AWS_WEB_IDENTITY_TOKEN_FILE")); {
	case id != "" && secret != "":
		return credentials.NewStaticV4(id, secret, variable("AWS_SESSION_TOKEN")), nil
	case id != "" || secret != "":
		return nil, invalidf("the bucket needs both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or neither")
	case token != "":
		if _, err := os.ReadFile(string(token)); err != nil { // The platform may yet fill a file that is empty.
			return nil, invalidf("AWS_WEB_IDENTITY_TOKEN_FILE: %v", err)
		}
		role := stscreds.NewWebIdentityRoleProvider(sts.NewFromConfig(settings, configureSTS), variable("AWS_ROLE_ARN"), token,
			func(o *stscreds.WebIdentityRoleOptions) { o.RoleSessionName = variable("AWS_ROLE_SESSION_NAME") })
		return credentials.New(&credentialRenewer{errorPrefix: "assuming the role", newProvider: func() aws.CredentialsProvider { return role }}), nil
	}
	files := findSharedFiles()
	_, notFound := files.findCredentialsProvider(configureSTS)
	if _, unreadable := os.ReadFile(files.credentials); notFound != nil && unreadable != nil { // A sidecar may yet fill a file that is there.
		return nil, invalidf("the bucket needs credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, AWS_WEB_IDENTITY_TOKEN_FILE and AWS_ROLE_ARN, "+
			"or AWS_SHARED_CREDENTIALS_FILE (%v; %s)", unreadable, withoutSecrets(notFound))
	}
	open := func() aws.CredentialsProvider {
		source, err := files.findCredentialsProvider(configureSTS)
		if err != nil {
			return lenientFileProvider{files.credentials, err}
		}
		return source
	}
	return credentials.New(&credentialRenewer{errorPrefix: "reading " + files.credentials + " and " + files.config, files: []string{files.credentials, files.config}, newProvider: open}), nil
}

// A tokenFile is read for each renewal, since the platform replaces the token before it expires.
type tokenFile string

func (f tokenFile) GetIdentityToken() ([]byte, error) {
	text, err := os.ReadFile(string(f))
	token := bytes.TrimSpace(text)
	if err == nil && len(token) == 0 {
		return nil, fmt.Errorf("the token file %s is empty; have the platform write the web identity token to it", f)
	}
	return token, err
}

var errNoSource = errors.New("there is no key or role in the profile, and an instance's metadata service is never asked")

// findCredentialsProvider has Amazon's library choose among the sources of a profile and of a container. It makes no request.
func (f sharedFiles) findCredentialsProvider(configureSTS func(*sts.Options)) (aws.CredentialsProvider, error) {
	var needsMetadata bool
	var process credentialProcess
	useProcess := func(o *sts.Options) { o.Credentials = process.replaceSDKProvider(o.Credentials) }
	found, err := f.loadConfig(
		config.WithEC2RoleCredentialOptions(func(*ec2rolecreds.Options) { needsMetadata = true }),
		config.WithEndpointCredentialOptions(func(o *endpointcreds.Options) { o.HTTPClient = newHTTPClient() }),
		// The library calls these two also before it has made a client.
		config.WithAssumeRoleCredentialOptions(func(o *stscreds.AssumeRoleOptions) {
			if client, ok := o.Client.(*sts.Client); ok {
				o.Client = sts.New(client.Options(), configureSTS, useProcess)
			}
		}),
		config.WithWebIdentityRoleCredentialOptions(func(o *stscreds.WebIdentityRoleOptions) {
			if client, ok := o.Client.(*sts.Client); ok {
				o.Client = sts.New(client.Options(), configureSTS)
			}
			if file, ok := o.TokenRetriever.(stscreds.IdentityTokenFile); ok {
				o.TokenRetriever = tokenFile(file)
			}
		}),
	)
	if needsMetadata {
		return nil, cmp.Or(err, errNoSource)
	}
	process.command = processCommand(configSource[config.SharedConfig](found))
	return process.replaceSDKProvider(found.Credentials), err
}

// A lenientFileProvider is a credentials file in which Amazon's library has found nothing. The S3 client's own reader takes
// more, such as a byte order mark or a section [profile NAME], and nodes may depend on that.
type lenientFileProvider struct {
	name   string
	sdkErr error // of Amazon's library
}

func (f lenientFileProvider) Retrieve(ctx context.Context) (aws.Credentials, error) {
	reader := credentials.FileAWSCredentials{Filename: f.name}
	v, err := reader.RetrieveWithCredContext(&credentials.CredContext{Context: ctx})
	if err != nil || v.AccessKeyID == "" || v.SecretAccessKey == "" { // Its errors quote the file.
		return aws.Credentials{}, fmt.Errorf("%w; write aws_access_key_id and aws_secret_access_key each on one line", f.sdkErr)
	}
	return aws.Credentials{AccessKeyID: v.AccessKeyID, SecretAccessKey: v.SecretAccessKey, SessionToken: v.SessionToken,
		CanExpire: !v.Expiration.IsZero(), Expires: v.Expiration}, nil
}
