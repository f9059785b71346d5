package s3

import (
	"cmp"
	"context"
	"os"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/feature/ec2/imds"
)

// sharedFiles are the two that have Amazon's profiles. Either may be missing.
type sharedFiles struct{ credentials, config string }

func findFiles() sharedFiles {
	return sharedFiles{
		credentials: cmp.Or(os.Getenv("AWS_SHARED_CREDENTIALS_FILE"), config.DefaultSharedCredentialsFilename()),
		config:      cmp.Or(os.Getenv("AWS_CONFIG_FILE"), config.DefaultSharedConfigFilename()),
	}
}

// load has Amazon's library read the environment and the files, with the metadata service switched off.
func (f sharedFiles) load(more ...func(*config.LoadOptions) error) (aws.Config, error) {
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

// loadSettings gives all but the credentials. If the profile cannot be read, it goes by the environment alone: that
// may have the credentials too, and otherwise their error tells.
func loadSettings() aws.Config {
	settings, err := findFiles().load(config.WithCredentialsProvider(aws.AnonymousCredentials{}))
	if err != nil {
		environment, _ := config.NewEnvConfig() // It has the region and the services' endpoints also after an error.
		return aws.Config{Region: environment.Region, HTTPClient: newHTTPClient(), ConfigSources: []any{environment}}
	}
	return settings
}

// endpointsOf gives the address that the settings have for one service, such as "S3", and the one for all services
// that counts if there is none. The environment comes before the profile.
func endpointsOf(settings aws.Config, service string) (own, common string) {
	common = cmp.Or(os.Getenv("AWS_ENDPOINT_URL"), aws.ToString(settings.BaseEndpoint))
	for _, source := range settings.ConfigSources {
		switch source := source.(type) {
		case config.EnvConfig:
			own, _, _ = source.GetServiceBaseEndpoint(context.Background(), service) // it never fails
		case config.SharedConfig:
			ignored, _, _ := config.GetIgnoreConfiguredEndpoints(context.Background(), settings.ConfigSources) // nor does this
			if own == "" && !ignored && os.Getenv("AWS_ENDPOINT_URL") == "" {
				own, _, _ = source.GetServiceBaseEndpoint(context.Background(), service)
			}
		}
	}
	return own, common
}
