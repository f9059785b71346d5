package main

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/pflag"
	"go.yaml.in/yaml/v3"

	"example.com/kvstore/internal/settings"
	"example.com/kvstore/lsm/vfs"
)

// This file reads environment variables and config files, to fill in the flags that are missing from the command
// line.

// setFlagsFromEnv sets each unset flag from its environment variable, such as --node-id from KVSTORE_NODE_ID. It first
// checks the flags of the command line, which no shell has seen if Kubernetes or systemd passes them.
func setFlagsFromEnv(flags *pflag.FlagSet) (err error) {
	flags.VisitAll(func(f *pflag.Flag) {
		if f.Changed && err == nil {
			if err = checkExpanded(flags, f, f.Value.String()); err != nil {
				err = usagef("--%s: %v", f.Name, err)
			}
		}
	})
	flags.VisitAll(func(f *pflag.Flag) {
		name := envVariableOf(f)
		if value := os.Getenv(name); value != "" && err == nil {
			if err = setFlagIfUnset(flags, f, value); err != nil {
				err = usagef("%s: %v", name, err)
			}
		}
	})
	return err
}

const variablePrefix = settings.VariablePrefix

func envVariableOf(f *pflag.Flag) string { return settings.EnvVarForFlag(f.Name) }

// setFlagsFromFile sets unset flags from a YAML or JSON file whose keys are flag names.
func (c *config) setFlagsFromFile(flags *pflag.FlagSet, file string) error {
	pairs, err := readYAMLPairs(file)
	if err != nil {
		return err
	}
	seen := map[*pflag.Flag]bool{}
	for ; len(pairs) > 0; pairs = pairs[2:] {
		key := pairs[0]
		f := lookUpFlag(flags, pairs[0].Value)
		switch values, ok := yamlFlagValues(pairs[1]); {
		case f == nil || f.Name == "config":
			err = usagef("no such setting; the names are those of 'kvctl serve --help'")
		case seen[f]:
			err = usagef("it is given twice")
		case !ok:
			err = usagef("give a value or a list; one that begins with a special character needs quotes")
		case len(values) != 1 && f.Value.Type() != "list":
			err = usagef("give one value, not a list; one that begins with [ needs quotes")
		default:
			err = setFlagIfUnset(flags, f, strings.Join(values, ","))
		}
		seen[f] = true
		if err != nil {
			return usagef("%s: line %d: %s: %v", file, key.Line, key.Value, err)
		}
	}
	c.warnDuplicateSecrets(flags, file, func(f *pflag.Flag) bool { return seen[f] })
	return nil
}

// readYAMLPairs returns the alternating keys and values of all YAML documents in a file.
func readYAMLPairs(file string) (pairs []*yaml.Node, err error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, usagef("--config: %v", err)
	}
	text = convertJSONEscapes(settings.ToUTF8(text))
	const advice = `use YAML or JSON, with lines such as "dir: data" and unusual values in quotes`
	for documents := yaml.NewDecoder(bytes.NewReader(text)); ; {
		var doc yaml.Node
		switch err := documents.Decode(&doc); {
		case err == io.EOF:
			return pairs, nil
		case err != nil:
			return nil, usagef("%s: line %d: %s; %s", file, lineOfSyntaxError(err), syntaxErrorText, advice)
		case doc.Content[0].Kind == yaml.MappingNode:
			pairs = append(pairs, doc.Content[0].Content...)
		case doc.Content[0].Tag != "!!null":
			return nil, usagef("%s: line %d: %s", file, doc.Content[0].Line, advice)
		}
	}
}

// yamlFlagValues converts a YAML scalar or list to command-line values. It rejects a missing value, because an
// unquoted secret that starts with # or ! would otherwise silently become empty.
func yamlFlagValues(n *yaml.Node) (all []string, ok bool) {
	n = cmp.Or(n.Alias, n)
	items := []*yaml.Node{n}
	if n.Kind == yaml.SequenceNode {
		items = n.Content
	}
	for _, item := range items {
		item = cmp.Or(item.Alias, item)
		if item.Kind != yaml.ScalarNode || item.Tag == "!!null" || item.Style&yaml.TaggedStyle != 0 {
			return nil, false
		}
		all = append(all, item.Value)
	}
	return all, true
}

// setFlagIfUnset sets a flag unless it is already set. A secret flag and its -file variant count as one flag.
func setFlagIfUnset(flags *pflag.FlagSet, f *pflag.Flag, value string) error {
	if name := strings.TrimSuffix(f.Name, "-file"); flags.Changed(name) || flags.Changed(name+"-file") {
		return nil
	}
	if err := checkExpanded(flags, f, value); err != nil {
		return err
	}
	f.Changed = true
	err := f.Value.Set(value)
	if want := flagTypeDescriptions[f.Value.Type()]; err != nil && want != "" {
		return fmt.Errorf("%q is not %s", value, want)
	}
	return err
}

// checkExpanded returns an error if f is a secret or a directory, and value was meant to be expanded first.
func checkExpanded(flags *pflag.FlagSet, f *pflag.Flag, value string) error {
	if file := flags.Lookup(f.Name + "-file"); file != nil {
		return settings.CheckSecret(value, "--"+file.Name+" or "+envVariableOf(file))
	}
	return settings.CheckDirectory(vfs.OS, f.Name, value)
}

// flagTypeDescriptions describes the valid input for each flag type. It replaces parse errors such as
// "strconv.ParseInt: invalid syntax".
var flagTypeDescriptions = map[string]string{
	"int":      "a whole number",
	"float64":  "a number",
	"bool":     "true or false",
	"duration": "a duration such as 500ms, 10s, 2h or 7d",
}

// lookUpFlag finds a flag by any accepted spelling of its name, or by the name of the corresponding Go option.
func lookUpFlag(flags *pflag.FlagSet, name string) (found *pflag.Flag) {
	flags.VisitAll(func(f *pflag.Flag) {
		if settings.MatchesFlagName(name, f.Name) {
			found = f
		}
	})
	return found
}
