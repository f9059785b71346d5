package main

import (
	"errors"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"example.com/kvstore"
	"example.com/kvstore/internal/settings"
)

// A funcFlag is a pflag.Value that is set by a parse function. It never prints its value.
type funcFlag struct {
	// kind is the type name shown in the help: a word, or choices in the form "a|b".
	kind string
	set  func(string) error
}

func (f funcFlag) Set(s string) error { return f.set(s) }
func (f funcFlag) Type() string       { return f.kind }
func (f funcFlag) String() string     { return "" }

func newFlagWithParser[T any](to *T, kind string, parse func(string) (T, error)) pflag.Value {
	return funcFlag{kind, func(s string) (err error) {
		*to, err = parse(s)
		return err
	}}
}

// registerFlagCompletions enables shell completion for the flags that have a fixed set of values.
func registerFlagCompletions(cmd *cobra.Command) {
	// As a side effect, InheritedFlags merges the parent's flags into cmd.Flags.
	cmd.InheritedFlags()
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		choices := strings.Split(f.Value.Type(), "|")
		if f.Value.Type() == "level" {
			choices = consistencyLevelNames()
		}
		if len(choices) > 1 {
			cmd.RegisterFlagCompletionFunc(f.Name, cobra.FixedCompletions(choices, cobra.ShellCompDirectiveNoFileComp))
		}
	})
}

// listFlag returns a repeatable flag for addresses separated by commas or spaces.
func listFlag(to *[]string) pflag.Value {
	return newFlagWithParser(to, "list", func(s string) ([]string, error) {
		return append(*to, settings.SplitList(s)...), nil
	})
}

// fileNameFlag returns a flag that rejects an empty name, which an unset shell variable would produce.
func fileNameFlag(to *string) pflag.Value {
	return newFlagWithParser(to, "file", func(name string) (string, error) {
		if name == "" {
			return "", errors.New("give a file name")
		}
		return name, nil
	})
}

// addSecretFlags adds the flags --name and --name-file, which set the same secret.
func addSecretFlags(f *pflag.FlagSet, to *string, name, usage string) {
	f.StringVar(to, name, "", usage)
	f.Var(newFlagWithParser(to, "file", settings.ReadSecretFile), name+"-file", "read --"+name+" from a file, which keeps it out of the process list")
}

func consistencyLevelNames() (names []string) {
	for level := kvstore.One; level <= kvstore.Strong; level++ {
		names = append(names, strings.ReplaceAll(level.String(), " ", "-"))
	}
	return names
}

func consistencyFlag(to *kvstore.Consistency) pflag.Value {
	return newFlagWithParser(to, "level", kvstore.ParseConsistency)
}

func sizeFlag[T int | int64](to *T) pflag.Value {
	return newFlagWithParser(to, "size", settings.ParseSize[T])
}

// addDurationFlag is like pflag's DurationVar, but the flag also accepts days.
func addDurationFlag(f *pflag.FlagSet, to *time.Duration, name string, value time.Duration, usage string) {
	*to = value
	f.Var((*durationFlag)(to), name, usage)
}

type durationFlag time.Duration

func (d *durationFlag) Type() string { return "duration" }

func (d *durationFlag) Set(s string) error {
	parsed, err := settings.ParseDuration(s)
	*d = durationFlag(parsed)
	return err
}

// String returns "0" for the zero duration, so that the help does not show it as a default.
func (d *durationFlag) String() string {
	if *d == 0 {
		return "0"
	}
	return time.Duration(*d).String()
}
