package main

import (
	"bytes"
	"io"
	"slices"
	"sort"

	"go.yaml.in/yaml/v3"
)

// lineOfSyntaxError gives the first line at which a text can no longer become YAML. The parser's own error
// is of no use for that: it may quote a secret, and it names the line before the one on which the enclosing
// list or map begins.
func lineOfSyntaxError(text []byte) int {
	lines := slices.Collect(bytes.Lines(text))
	return 1 + sort.Search(len(lines)-1, func(i int) bool { return !beginsYAML(bytes.Join(lines[:i+1], nil)) })
}

// beginsYAML reports whether a text is YAML once its brackets are closed. The files of kvctl nest three deep.
func beginsYAML(text []byte) bool {
	return slices.ContainsFunc([]string{"", "]", "}", "]}", "}]", "]}]"}, func(closing string) bool {
		return isYAML(slices.Concat(text, []byte(closing)))
	})
}

func isYAML(text []byte) bool {
	for documents := yaml.NewDecoder(bytes.NewReader(text)); ; {
		if err := documents.Decode(new(yaml.Node)); err != nil {
			return err == io.EOF
		}
	}
}
