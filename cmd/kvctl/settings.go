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

	"example.com/kvstore/internal/base/settings"
)

// This file fills in the flags that the command line left out.

// setFlagsFromEnv sets --node-id from KVSTORE_NODE_ID, and so on.
func setFlagsFromEnv(flags *pflag.FlagSet) (err error) {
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

func envVariableOf(f *pflag.Flag) string { return settings.VariableOf(f.Name) }

// setFlagsFromFile reads YAML or JSON whose keys are the names of flags.
func (c *config) setFlagsFromFile(flags *pflag.FlagSet, file string) error {
	pairs, err := readPairs(file)
	if err != nil {
		return err
	}
	seen := map[*pflag.Flag]bool{}
	for ; len(pairs) > 0; pairs = pairs[2:] {
		key, f := pairs[0], lookUpFlag(flags, pairs[0].Value)
		switch values, ok := yamlFlagValues(pairs[1]); {
		case f == nil || f.Name == "config":
			err = usagef("no such setting; the names are those of 'kvctl serve --help'")
		case seen[f]:
			err = usagef("it is given twice")
		case !ok:
			err = usagef("give a value or a list; one that begins with a sign needs quotes")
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

// readPairs gives the keys and values of all documents in a file, in turns.
func readPairs(file string) (pairs []*yaml.Node, err error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, usagef("--config: %v", err)
	}
	text = convertJSONEscapes(toUTF8(text))
	const advice = `use YAML or JSON, with lines such as "dir: data" and unusual values in quotes`
	for documents := yaml.NewDecoder(bytes.NewReader(text)); ; {
		var doc yaml.Node
		switch err := documents.Decode(&doc); {
		case err == io.EOF:
			return pairs, nil
		case err != nil:
			return nil, usagef("%s: line %d: %s", file, lineOfSyntaxError(text), advice)
		case doc.Content[0].Kind == yaml.MappingNode:
			pairs = append(pairs, doc.Content[0].Content...)
		case doc.Content[0].Tag != "!!null":
			return nil, usagef("%s: line %d: %s", file, doc.Content[0].Line, advice)
		}
	}
}

// yamlFlagValues gives a value, or those of a list, as they would stand on the command line. Nothing at
// all is refused: that is what YAML makes of a secret that begins with # or !.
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

// setFlagIfUnset sets a flag unless it is set. A secret and its file count as one.
func setFlagIfUnset(flags *pflag.FlagSet, f *pflag.Flag, value string) error {
	if name := strings.TrimSuffix(f.Name, "-file"); flags.Changed(name) || flags.Changed(name+"-file") {
		return nil
	}
	f.Changed = true
	err := f.Value.Set(value)
	if want := flagTypeDescriptions[f.Value.Type()]; err != nil && want != "" {
		return fmt.Errorf("%q is not %s", value, want)
	}
	return err
}

// flagTypeDescriptions says what the types of flags take whose own errors speak of Go.
var flagTypeDescriptions = map[string]string{
	"int":      "a whole number",
	"float64":  "a number",
	"bool":     "true or false",
	"duration": "a duration such as 500ms, 10s or 2h",
}

// lookUpFlag finds a flag by any spelling of its name, or by that of its option.
func lookUpFlag(flags *pflag.FlagSet, name string) (found *pflag.Flag) {
	flags.VisitAll(func(f *pflag.Flag) {
		if settings.Spells(name, f.Name) {
			found = f
		}
	})
	return found
}
