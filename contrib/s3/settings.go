package s3

import (
	"cmp"
	"context"
	"crypto/x509"
	"net/http"
	"os"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/feature/ec2/imds"
)

// sharedFiles are the two that have Amazon's profiles. Either may be missing.
type sharedFiles struct{ credentials, config string }

func findSharedFiles() sharedFiles {
	return sharedFiles{
		credentials: cmp.Or(os.Getenv("AWS_SHARED_CREDENTIALS_FILE"), config.DefaultSharedCredentialsFilename()),
		config:      cmp.Or(os.Getenv("AWS_CONFIG_FILE"), config.DefaultSharedConfigFilename()),
	}
}

// loadConfig has Amazon's library read the environment and the files, with the metadata service switched off.
func (f sharedFiles) loadConfig(more ...func(*config.LoadOptions) error) (aws.Config, error) {
	return config.LoadDefaultConfig(context.Background(), append(more,
		config.WithSharedCredentialsFiles([]string{f.credentials}),
		config.WithSharedConfigFiles([]string{f.config}),
		config.WithEC2IMDSClientEnableState(imds.ClientDisabled),
		config.WithDefaultsMode(aws.DefaultsModeLegacy), // The mode "auto" asks that service for the region.
		config.WithHTTPClient(newHTTPClient()),
		config.WithRetryer(func() aws.Retryer { return aws.NopRetryer{} }), // the archive repeats its requests itself
	)...)
}

// newHTTPClient gives one for a source of credentials. A request that hung would hold up all later renewals.
func newHTTPClient() *awshttp.BuildableClient {
	return awshttp.NewBuildableClient().WithTimeout(30 * time.Second)
}

// loadSettings returns everything except the credentials. If a setting is unusable, it returns the error
// together with the settings that can still be read, since the bucket may work without the others.
func loadSettings() (aws.Config, error) {
	files := findSharedFiles()
	settings, err := files.loadConfig(config.WithCredentialsProvider(aws.AnonymousCredentials{}))
	if err == nil {
		return settings, nil
	}
	environment, _ := config.NewEnvConfig() // It has the region and the services' endpoints also after an error.
	name := cmp.Or(environment.SharedConfigProfile, config.DefaultSharedConfigProfile)
	profile, _ := config.LoadSharedConfigProfile(context.Background(), name, func(o *config.LoadSharedConfigOptions) {
		o.CredentialsFiles = []string{files.credentials}
		o.ConfigFiles = []string{files.config}
	})
	settings = aws.Config{Region: cmp.Or(environment.Region, profile.Region), ConfigSources: []any{environment, profile}}
	settings.HTTPClient = newHTTPClient().WithTransportOptions(func(t *http.Transport) { trustCABundle(t, settings) })
	return settings, err
}

// configSource returns the environment or the profile from which the settings were loaded, or its zero value.
func configSource[T config.EnvConfig | config.SharedConfig](settings aws.Config) (zero T) {
	for _, source := range settings.ConfigSources {
		if source, ok := source.(T); ok {
			return source
		}
	}
	return zero
}

// configuredEndpoints gives the address that the settings have for one service, such as "S3", and the one for all services
// that counts if there is none. The environment comes before the profile.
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
func trustCABundle(t *http.Transport, settings aws.Config) {
	name := cmp.Or(os.Getenv("AWS_CA_BUNDLE"), configSource[config.SharedConfig](settings).CustomCABundle)
	if name == "" || t.TLSClientConfig == nil {
		return
	}
	bundle, err := os.ReadFile(name)
	if err != nil {
		return // loadSettings reports it.
	}
	system, _ := x509.SystemCertPool() // An image may have no certificates of its own.
	roots := cmp.Or(t.TLSClientConfig.RootCAs, system, x509.NewCertPool())
	roots.AppendCertsFromPEM(bundle)
	t.TLSClientConfig.RootCAs = roots
}
