package s3

import (
	"cmp"
	"context"
	"crypto/x509"
	"log/slog"
	"net/http"
	"os"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/feature/ec2/imds"

	"example.com/kvstore/internal/settings"
)

// awsConfigFiles holds the paths of the AWS shared credentials and config files. Either file may be missing.
type awsConfigFiles struct{ credentials, config string }

func findAWSConfigFiles() awsConfigFiles {
	return awsConfigFiles{
		credentials: cmp.Or(os.Getenv("AWS_SHARED_CREDENTIALS_FILE"), config.DefaultSharedCredentialsFilename()),
		config:      cmp.Or(os.Getenv("AWS_CONFIG_FILE"), config.DefaultSharedConfigFilename()),
	}
}

// loadConfig loads the AWS configuration from the environment and the shared files, with the EC2 metadata service
// disabled.
func (f awsConfigFiles) loadConfig(more ...func(*config.LoadOptions) error) (aws.Config, error) {
	return config.LoadDefaultConfig(context.Background(), append(more,
		config.WithSharedCredentialsFiles([]string{f.credentials}),
		config.WithSharedConfigFiles([]string{f.config}),
		config.WithEC2IMDSClientEnableState(imds.ClientDisabled),
		// Force the legacy mode, because the "auto" mode asks the metadata service for the region.
		config.WithDefaultsMode(aws.DefaultsModeLegacy),
		config.WithHTTPClient(newHTTPClient()),
		f.useNormalizedCABundle,
		// Disable retries, because the archiver retries failed requests itself.
		config.WithRetryer(func() aws.Retryer { return aws.NopRetryer{} }),
	)...)
}

// newHTTPClient returns an HTTP client for fetching credentials. It has a timeout, because a hung request would
// block all later renewals.
func newHTTPClient() *awshttp.BuildableClient {
	return awshttp.NewBuildableClient().WithTimeout(30 * time.Second)
}

// loadSettings returns the AWS configuration without credentials. If a setting is invalid, it returns both the
// error and the remaining settings, which may be enough to use the bucket.
func loadSettings() (aws.Config, error) {
	files := findAWSConfigFiles()
	settings, err := files.loadConfig(config.WithCredentialsProvider(aws.AnonymousCredentials{}))
	if err == nil {
		return settings, nil
	}
	environment, profile := files.loadSources()
	settings = aws.Config{Region: cmp.Or(environment.Region, profile.Region), ConfigSources: []any{environment, profile}}
	settings.HTTPClient = newHTTPClient().WithTransportOptions(func(t *http.Transport) { trustCABundle(t, settings) })
	return settings, err
}

// configSource returns the part of settings that came from the environment or from the profile, as selected by T.
// It returns the zero value if that part is missing.
func configSource[T config.EnvConfig | config.SharedConfig](settings aws.Config) (zero T) {
	for _, source := range settings.ConfigSources {
		if source, ok := source.(T); ok {
			return source
		}
	}
	return zero
}

// configuredEndpoints returns the endpoint configured for one service, such as "S3", and the fallback endpoint for
// all services. The environment takes precedence over the profile.
func configuredEndpoints(settings aws.Config, service string) (forService, forAll string) {
	ctx := context.Background() // The getters below do no I/O and never fail.
	if ignored, _, _ := config.GetIgnoreConfiguredEndpoints(ctx, settings.ConfigSources); ignored {
		return "", ""
	}
	forService, _, _ = configSource[config.EnvConfig](settings).GetServiceBaseEndpoint(ctx, service)
	forAll = os.Getenv("AWS_ENDPOINT_URL")
	if forService != "" || forAll != "" {
		return forService, forAll
	}
	profile := configSource[config.SharedConfig](settings)
	forService, _, _ = profile.GetServiceBaseEndpoint(ctx, service)
	return forService, profile.BaseEndpoint
}

// trustCABundle makes a transport trust the certificates of $AWS_CA_BUNDLE or of the profile's ca_bundle. The
// system's certificates stay trusted, because the bundle may be meant only for the token service.
func trustCABundle(t *http.Transport, loaded aws.Config) {
	name := cmp.Or(os.Getenv("AWS_CA_BUNDLE"), configSource[config.SharedConfig](loaded).CustomCABundle)
	if name == "" {
		return
	}
	bundle, err := settings.ReadPEMFile(name)
	if err != nil {
		// Ignore the error here, because loadSettings reports it.
		return
	}
	// Warn even if this transport has no TLS, because the token service uses the bundle too.
	if warning := settings.IgnoredCertificatesWarning(name, bundle); warning != "" {
		slog.Warn("s3: " + warning)
	}
	if t.TLSClientConfig == nil {
		return
	}
	// Ignore the error, because a container image may have no system certificates.
	system, _ := x509.SystemCertPool()
	roots := cmp.Or(t.TLSClientConfig.RootCAs, system, x509.NewCertPool())
	roots.AppendCertsFromPEM(bundle)
	t.TLSClientConfig.RootCAs = roots
}
