package s3

import (
	"bytes"
	"cmp"
	"context"
	"crypto/fips140"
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

// findCredentials returns the first configured source of credentials: keys in the environment, a web identity
// token, or a profile or container role. It reads the first two itself, because the AWS SDK rejects some values
// that existing deployments may use. configureSTS is applied to each STS client that assumes a role.
func findCredentials(settings aws.Config, configureSTS func(*sts.Options)) (*credentials.Credentials, error) {
	variable := func(name string) string { return strings.TrimSpace(os.Getenv(name)) }
	id := variable("AWS_ACCESS_KEY_ID")
	secret := variable("AWS_SECRET_ACCESS_KEY")
	switch token := tokenFile(os.Getenv("AWS_WEB_IDENTITY_TOKEN_FILE")); {
	case id != "" && secret != "":
		if err := checkSigningKey(secret); err != nil {
			return nil, invalidf("AWS_SECRET_ACCESS_KEY: %v", err)
		}
		return credentials.NewStaticV4(id, secret, variable("AWS_SESSION_TOKEN")), nil
	case id != "" || secret != "":
		return nil, invalidf("the bucket needs both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or neither")
	case token != "":
		if _, err := os.ReadFile(string(token)); err != nil {
			// The file must be readable. It may still be empty, because the platform may write the token later.
			return nil, invalidf("AWS_WEB_IDENTITY_TOKEN_FILE: %v", err)
		}
		role := stscreds.NewWebIdentityRoleProvider(sts.NewFromConfig(settings, configureSTS), variable("AWS_ROLE_ARN"), token,
			func(o *stscreds.WebIdentityRoleOptions) { o.RoleSessionName = variable("AWS_ROLE_SESSION_NAME") })
		return credentials.New(&credentialRenewer{
			errorPrefix: "assuming the role",
			newProvider: func() aws.CredentialsProvider { return role },
		}), nil
	}
	files := findAWSConfigFiles()
	_, notFound := files.findCredentialsProvider(configureSTS)
	if _, unreadable := os.ReadFile(files.credentials); notFound != nil && unreadable != nil {
		// Fail only if the credentials file is also unreadable. If it is readable, a sidecar may add credentials
		// later.
		return nil, invalidf("the bucket needs credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, "+
			"AWS_WEB_IDENTITY_TOKEN_FILE and AWS_ROLE_ARN, or AWS_SHARED_CREDENTIALS_FILE (%v; %s)", unreadable, withoutSecrets(notFound))
	}
	open := func() aws.CredentialsProvider {
		source, err := files.findCredentialsProvider(configureSTS)
		if err != nil {
			return lenientFileProvider{files.credentials, err}
		}
		return source
	}
	return credentials.New(&credentialRenewer{
		errorPrefix: "reading " + files.credentials + " and " + files.config,
		files:       []string{files.credentials, files.config},
		newProvider: open,
	}), nil
}

// A tokenFile is the path of a web identity token. The file is read for each renewal, because the platform replaces
// the token before it expires.
type tokenFile string

func (f tokenFile) GetIdentityToken() ([]byte, error) {
	text, err := os.ReadFile(string(f))
	token := bytes.TrimSpace(text)
	if err == nil && len(token) == 0 {
		return nil, fmt.Errorf("the token file %s is empty; have the platform write the web identity token to it", f)
	}
	if isUTF16(token) {
		return nil, fmt.Errorf("the token file %s is in UTF-16; save it as UTF-8", f)
	}
	return token, err
}

// isUTF16 reports whether text has the zero bytes with which UTF-16 pads ASCII.
func isUTF16(text []byte) bool { return bytes.Count(text, []byte{0}) > len(text)/3 }

var errNoSource = errors.New("there is no key or role in the profile, and an instance's metadata service is never asked")

// findCredentialsProvider lets the AWS SDK choose among the credential sources of the profile and the container. It
// sends no request.
func (f awsConfigFiles) findCredentialsProvider(configureSTS func(*sts.Options)) (aws.CredentialsProvider, error) {
	var needsMetadata bool
	var process credentialProcess
	useProcess := func(o *sts.Options) { o.Credentials = process.replaceSDKProvider(o.Credentials) }
	found, err := f.loadConfig(
		config.WithEC2RoleCredentialOptions(func(*ec2rolecreds.Options) { needsMetadata = true }),
		config.WithEndpointCredentialOptions(func(o *endpointcreds.Options) { o.HTTPClient = newHTTPClient() }),
		// The SDK also calls the next two callbacks before it has created an STS client, so o.Client may be nil.
		config.WithAssumeRoleCredentialOptions(func(o *stscreds.AssumeRoleOptions) {
			if client, ok := o.Client.(*sts.Client); ok {
				o.Client = sts.New(client.Options(), configureSTS, useProcess, checkSTSSigningKey)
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
	process.command = credentialProcessCommand(configSource[config.SharedConfig](found))
	return process.replaceSDKProvider(found.Credentials), err
}

// A lenientFileProvider reads a credentials file in which the AWS SDK found no credentials. It uses minio-go's
// parser, which also accepts a byte order mark or a [profile NAME] section. Existing deployments may depend on
// that.
type lenientFileProvider struct {
	name string
	// sdkErr is the reason why the AWS SDK found no credentials.
	sdkErr error
}

func (f lenientFileProvider) Retrieve(ctx context.Context) (aws.Credentials, error) {
	reader := credentials.FileAWSCredentials{Filename: f.name}
	var v credentials.Value
	var err error
	// minio-go names the cache file of a single sign-on by SHA-1.
	fips140.WithoutEnforcement(func() { v, err = reader.RetrieveWithCredContext(&credentials.CredContext{Context: ctx}) })
	if err != nil || v.AccessKeyID == "" || v.SecretAccessKey == "" {
		if text, _ := os.ReadFile(f.name); isUTF16(text) {
			return aws.Credentials{}, fmt.Errorf("%w; %s is in UTF-16, so save it as UTF-8", f.sdkErr, f.name)
		}
		// Do not report minio-go's error, which may quote secrets from the file.
		return aws.Credentials{}, fmt.Errorf("%w; write aws_access_key_id and aws_secret_access_key each on one line", f.sdkErr)
	}
	return aws.Credentials{AccessKeyID: v.AccessKeyID, SecretAccessKey: v.SecretAccessKey, SessionToken: v.SessionToken,
		CanExpire: !v.Expiration.IsZero(), Expires: v.Expiration}, nil
}
