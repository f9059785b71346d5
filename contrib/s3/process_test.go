package s3

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSplitCommand(t *testing.T) {
	for command, want := range map[string][]string{
		"":                    nil,
		" a \t b ":            {"a", "b"},
		`"a b" --c='d e' ""`:  {"a b", "--c=d e", ""},
		`a\ b "\"\n" '\' $c\`: {"a b", `"\n`, `\`, `$c\`},
	} {
		require.Equal(t, want, splitCommand(command), command)
	}
}
