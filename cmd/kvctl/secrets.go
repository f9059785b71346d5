package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"example.com/kvstore/internal/settings"
)

// A secretChecker warns about the secrets of a command that are text in UTF-16, or placeholders in a file.
type secretChecker struct {
	warn     func(warning string) // may be nil
	warnings []string
}

// watch checks the secrets on the command line, and any that a variable or a config file sets later.
func (c *secretChecker) watch(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.VisitAll(func(direct *pflag.Flag) {
		file := flags.Lookup(direct.Name + "-file")
		if file == nil {
			return
		}
		for _, f := range []*pflag.Flag{direct, file} {
			check := func(string) { c.check("--"+f.Name, direct.Value.String()) }
			f.Value = observedValue{f.Value, check}
			if f.Changed {
				check("")
			}
		}
	})
}

func (c *secretChecker) check(flag, secret string) {
	warning := settings.SecretEncodingWarning(flag, secret)
	if strings.HasSuffix(flag, "-file") {
		// The other form refuses a placeholder, so it needs no such warning.
		warning = settings.SecretFileWarning(flag, secret)
	}
	if warning == "" {
		return
	}
	c.warnings = append(c.warnings, warning)
	if c.warn != nil {
		c.warn(warning)
	}
}

// explain adds the warnings to an error that a wrong secret can cause.
func (c *secretChecker) explain(err error) error {
	codes := []int{exitFailed, exitInvalid, exitDenied, exitCannotOpen}
	if err == nil || c.warnings == nil || !slices.Contains(codes, exitCode(err)) {
		return err
	}
	return fmt.Errorf("%w\n%s", err, strings.Join(c.warnings, "\n"))
}

// An observedValue is a flag value that reports each change.
type observedValue struct {
	pflag.Value
	changed func(text string)
}

func (v observedValue) Set(text string) error {
	err := v.Value.Set(text)
	if err == nil {
		v.changed(text)
	}
	return err
}
