package main

import (
	"errors"
	"slices"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// This file keeps arguments from being ignored silently.

// selectorFlags choose the data on which a command acts. If the last of two values won, as it does for a setting,
// the command would do half of what was asked and report success.
var selectorFlags = []string{
	"prefix", "group", "group-prefix", "key", "node", "file", "if-version", "replaces",
	"from", "cluster-id", "at", "before", "since", "until", "key-field", "value-field", "expiry-field", "keys-from",
}

var errSecondSelector = errors.New("is given twice, with different values; give one, or run the command once for each")

// A selectorValue is a flag value that refuses a second, different text.
type selectorValue struct {
	pflag.Value
	first *string
}

func (v *selectorValue) Set(text string) error {
	if v.first != nil && *v.first != text {
		return errSecondSelector
	}
	v.first = &text
	return v.Value.Set(text)
}

// refuseRepeatedSelectors makes each of the command's selectors accept only one value.
func refuseRepeatedSelectors(cmd *cobra.Command) {
	if cmd.Name() == "serve" {
		// All flags of a node are settings, and a node that has started before must start again.
		return
	}
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if slices.Contains(selectorFlags, f.Name) || (cmd.Name() == "check" && f.Name == "dir") {
			f.Value = &selectorValue{Value: f.Value}
		}
	})
}

// warnOfIgnoredFlags warns about each of the named flags that was given. The text when says why they have no effect.
func warnOfIgnoredFlags(cmd *cobra.Command, out *output, when string, names ...string) {
	for _, name := range names {
		if cmd.Flags().Changed(name) {
			out.notef("warning: --%s is ignored %s", name, when)
		}
	}
}

func flagNames(flags *pflag.FlagSet) (names []string) {
	flags.VisitAll(func(f *pflag.Flag) { names = append(names, f.Name) })
	return names
}
