package s3

import (
	"bytes"
	"cmp"
	"context"
	"os"
	"strings"

	"github.com/aws/aws-sdk-go-v2/config"
)

// pemNormalizer converts PEM in UTF-16, or with byte order marks, to the plain ASCII that package pem needs.
var pemNormalizer = strings.NewReplacer("\x00", "", "\ufeff", "\n", "\xff\xfe", "\n", "\xfe\xff", "\n")

func readCABundle(name string) ([]byte, error) {
	text, err := os.ReadFile(name)
	return []byte(pemNormalizer.Replace(string(text))), err
}

// useNormalizedCABundle is an option of the AWS SDK, which would otherwise reject a bundle with a byte order mark.
func (f awsConfigFiles) useNormalizedCABundle(o *config.LoadOptions) error {
	environment, profile := f.loadSources()
	// The SDK reports a bundle that cannot be read.
	if bundle, err := readCABundle(cmp.Or(environment.CustomCABundle, profile.CustomCABundle)); err == nil {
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
