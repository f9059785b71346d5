package main

import (
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/settings"
)

// A parsedFlag is set by a function, and never shows its value.
type parsedFlag struct {
	kind string // for the help: a word, or choices as "a|b"
	set  func(string) error
}

func (f parsedFlag) Set(s string) error { return f.set(s) }
func (f parsedFlag) Type() string       { return f.kind }
func (f parsedFlag) String() string     { return "" }

func newParsedFlag[T any](to *T, kind string, parse func(string) (T, error)) pflag.Value {
	return parsedFlag{kind, func(s string) (err error) {
		*to, err = parse(s)
		return err
	}}
}

// registerFlagCompletions lets the shell complete the flags that have a fixed set of values.
func registerFlagCompletions(cmd *cobra.Command) {
	cmd.InheritedFlags() // merges them into Flags
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		choices := strings.Split(f.Value.Type(), "|")
		if f.Value.Type() == "level" {
			choices = levelChoices()
		}
		if len(choices) > 1 {
			cmd.RegisterFlagCompletionFunc(f.Name, cobra.FixedCompletions(choices, cobra.ShellCompDirectiveNoFileComp))
		}
	})
}

// listFlag collects addresses that commas or blanks separate.
func listFlag(to *[]string) pflag.Value {
	return newParsedFlag(to, "list", func(s string) ([]string, error) {
		return append(*to, settings.List(s)...), nil
	})
}

// addSecretFlags adds --name and --name-file.
func addSecretFlags(f *pflag.FlagSet, to *string, name, usage string) {
	f.StringVar(to, name, "", usage)
	f.Var(newParsedFlag(to, "file", settings.Secret), name+"-file", "read --"+name+" from a file, which keeps it out of the process list")
}

func levelChoices() (names []string) {
	for level := kvstore.One; level <= kvstore.Strong; level++ {
		names = append(names, strings.ReplaceAll(level.String(), " ", "-"))
	}
	return names
}

func levelFlag(to *kvstore.Consistency) pflag.Value {
	return newParsedFlag(to, "level", kvstore.ParseConsistency)
}

func sizeFlag[T int | int64](to *T) pflag.Value { return newParsedFlag(to, "size", settings.Size[T]) }
