package main

import (
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"example.com/kvstore/cmd/kvctl/internal/rediscopy"
)

// This file writes commands that the user can paste into a shell.

// plainWord matches the words that need no quotes in a shell.
var plainWord = regexp.MustCompile(`^[\w./:-][\w./:@%+=,-]*$`)

// quoteForShell returns s as one word of a POSIX shell. The result has only printable characters.
func quoteForShell(s string) string {
	if plainWord.MatchString(s) {
		return s
	}
	if utf8.ValidString(s) && !strings.ContainsFunc(s, func(r rune) bool { return !unicode.IsPrint(r) }) {
		return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'"
	}
	var escaped strings.Builder
	for _, c := range []byte(s) {
		if c < ' ' || c > '~' || c == '\'' || c == '\\' {
			fmt.Fprintf(&escaped, `\%03o`, c)
		} else {
			escaped.WriteByte(c)
		}
	}
	return "$'" + escaped.String() + "'"
}

// quoteForAdvice is like quoteForShell, but always quotes, which sets the word off from the sentence around it.
func quoteForAdvice(s string) string {
	if plainWord.MatchString(s) {
		return `"` + s + `"`
	}
	return quoteForShell(s)
}

// A shellCommand is a kvctl command line without its secrets.
type shellCommand struct {
	words []string
	// secrets lists the environment variables from which the command takes the secrets instead.
	secrets []string
}

// commandAfterDryRun returns the command that does what the running dry run shows. The flags in resolved replace or
// add to those that the user gave.
func commandAfterDryRun(cmd *cobra.Command, resolved map[string]string) *shellCommand {
	c := &shellCommand{words: []string{cmd.CommandPath()}}
	args := cmd.Flags().Args()
	needsDoubleDash := slices.ContainsFunc(args, func(arg string) bool { return len(arg) > 1 && arg[0] == '-' })
	if !needsDoubleDash {
		c.addArguments(cmd, args)
	}
	// Parse the command line again, because most flags do not keep their text. That has succeeded once already.
	flags := pflag.NewFlagSet("", pflag.ContinueOnError)
	flags.AddFlagSet(cmd.Flags())
	given := map[string]bool{}
	_ = flags.ParseAll(os.Args[1:], func(f *pflag.Flag, value string) error {
		given[f.Name] = true
		if f.Name != "dry-run" && resolved[f.Name] == "" {
			c.addFlag(flags, f, value)
		}
		return nil
	})
	// A variable may have been set for the dry run alone. Without these two, the command would use another cluster.
	for _, name := range []string{"addr", "cluster-id"} {
		if f := flags.Lookup(name); f != nil && !given[name] && os.Getenv(envVariableOf(f)) != "" {
			c.addFlag(flags, f, os.Getenv(envVariableOf(f)))
		}
	}
	for _, name := range slices.Sorted(maps.Keys(resolved)) {
		c.addFlag(flags, flags.Lookup(name), resolved[name])
	}
	if needsDoubleDash {
		c.words = append(c.words, "--")
		c.addArguments(cmd, args)
	}
	return c
}

func (c *shellCommand) addArguments(cmd *cobra.Command, args []string) {
	for _, arg := range args {
		if url, hadPassword := rediscopy.WithoutPassword(arg, defaultRedisPassword(cmd.Flags())); hadPassword {
			arg = url
			c.secrets = append(c.secrets, "KVSTORE_REDIS_PASSWORD")
		}
		c.words = append(c.words, quoteForShell(arg))
	}
}

func (c *shellCommand) addFlag(flags *pflag.FlagSet, f *pflag.Flag, value string) {
	name := "--" + f.Name
	switch isSecret := flags.Lookup(f.Name+"-file") != nil; {
	case isSecret:
		c.words = append(c.words, name, `"$`+envVariableOf(f)+`"`)
		c.secrets = append(c.secrets, envVariableOf(f))
	case f.NoOptDefVal == "":
		c.words = append(c.words, name, quoteForShell(value))
	case f.NoOptDefVal == value:
		c.words = append(c.words, name)
	default:
		c.words = append(c.words, name+"="+quoteForShell(value))
	}
}

// print prints the command on a line of its own. It does nothing if c is nil.
func (c *shellCommand) print(out *output) {
	if c == nil {
		return
	}
	intro := "to do this, run:"
	if c.secrets != nil {
		intro = "secrets are not printed; to do this, export " + strings.Join(c.secrets, " and ") + ", and run:"
	}
	line := strings.Join(c.words, " ")
	out.notef("%s", intro)
	out.addToSummary(jsonObject{"command": line}, line)
}
