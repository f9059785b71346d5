package kvstore

import (
	"fmt"
	"strings"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/settings"
)

// fillSecretFromEnv is like settings.FillSecretFromEnv, but also notes a secret that is not saved as UTF-8.
func (o *Options) fillSecretFromEnv(field *string, name string) error {
	wasEmpty := *field == ""
	err := settings.FillSecretFromEnv(field, name)
	if settings.Getenv(name) == "" {
		name += "_FILE"
	}
	if warning := settings.SecretEncodingWarning(settings.VariablePrefix+name, *field); warning != "" && wasEmpty {
		o.envWarnings = append(o.envWarnings, warning)
		o.secretEncodingWarnings = append(o.secretEncodingWarnings, warning)
	}
	return err
}

// withSecretEncodingWarnings adds the warnings about the encoding of secrets to an error that a wrong secret can cause.
func (o *Options) withSecretEncodingWarnings(err error) error {
	if o.secretEncodingWarnings == nil || !errs.IsAny(err, ErrInvalid, ErrIncompatible, ErrJoinRefused, ErrNotReady) {
		return err
	}
	return fmt.Errorf("%w\n%s", err, strings.Join(o.secretEncodingWarnings, "\n"))
}
