package s3

import (
	"bytes"
	"cmp"
	"context"

	"github.com/aws/aws-sdk-go-v2/config"

	"example.com/kvstore/internal/settings"
)

// useNormalizedCABundle is an option of the AWS SDK, which would otherwise reject a bundle with a byte order mark.
func (f awsConfigFiles) useNormalizedCABundle(o *config.LoadOptions) error {
	environment, profile := f.loadSources()
	// The SDK reports a bundle that cannot be read.
	if bundle, err := settings.ReadPEMFile(cmp.Or(environment.CustomCABundle, profile.CustomCABundle)); err == nil {
		o.CustomCABundle = bytes.NewReader(bundle)
	}
	return nil
}

// loadSources returns the valid settings of the environment and of the selected profile.
func (f awsConfigFiles) loadSources() (config.EnvConfig, config.SharedConfig) {
	// NewEnvConfig provides the region and the service endpoints even if it returns an error.
	environment, _ := config.NewEnvConfig()
	name := cmp.Or(environment.SharedConfigProfile, config.DefaultSharedConfigProfile)
	profile, _ := config.LoadSharedConfigProfile(context.Background(), name, func(o *config.LoadSharedConfigOptions) {
		o.CredentialsFiles = []string{f.credentials}
		o.ConfigFiles = []string{f.config}
	})
	return environment, profile
}
