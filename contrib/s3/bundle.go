package s3

import (
	"bytes"
	"cmp"
	"context"
	"crypto/x509"
	"log/slog"
	"os"
	"regexp"
	"strings"

	"github.com/aws/aws-sdk-go-v2/config"
)

// pemBlockStart matches the line on which a certificate begins, unless that is commented out.
var pemBlockStart = regexp.MustCompile(`(?m)^[^#\n]*-----BEGIN [A-Z0-9 ]*CERTIFICATE`)

// pemNormalizer converts PEM in UTF-16, or with byte order marks, to the plain ASCII that package pem needs.
var pemNormalizer = strings.NewReplacer("\x00", "", "\ufeff", "\n", "\xff\xfe", "\n", "\xfe\xff", "\n")

func readCABundle(name string) ([]byte, error) {
	text, err := os.ReadFile(name)
	return []byte(pemNormalizer.Replace(string(text))), err
}

// warnOfIgnoredBlocks logs each block of a CA bundle that a certificate pool would skip without an error.
func warnOfIgnoredBlocks(name string, bundle []byte) {
	for i, match := range pemBlockStart.FindAllIndex(bundle, -1) {
		text := bundle[match[0]:]
		if next := pemBlockStart.FindIndex(bundle[match[1]:]); next != nil {
			text = bundle[match[0] : match[1]+next[0]]
		}
		if !x509.NewCertPool().AppendCertsFromPEM(text) {
			slog.Warn("s3: a certificate of the CA bundle is ignored; check whether it is indented or cut off",
				"file", name, "block", i+1, "line", bytes.Count(bundle[:match[0]], []byte("\n"))+1)
		}
	}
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
