package records

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestBase64MayEndInALineBreak(t *testing.T) {
	for _, file := range []string{
		`{"key":"a","value_base64":"YWJjZA==\n"}`,
		`{"key_base64":"YQ==\r\n","value":{"base64":"YWJj\r\nZA==\r\n"}}`,
		"key,value_base64\na,\"YWJjZA==\n\"\n",
	} {
		got, err := readFirst(file, Options{})
		require.NoError(t, err, file)
		require.Equal(t, "a", got.Key, file)
		require.Equal(t, "abcd", got.Value, file)
	}
}

func TestOnlyAMalformedRecordLeavesOutMoreLines(t *testing.T) {
	for file, want := range map[string]int{
		"[{\n\"key\": \"a\",\n\"value\": \"b\",\n\"expires\": \"next week\"\n}]": 0,
		"[{\n\"key\": true,\n\"value\": \"b\"\n}]":                               0,
		"[{\n\"value\": \"b\"\n}]":                                               0,
		"key,value,expires\na,\"b\nc\",next week\n":                              0,
		"[{\n\"key\": \"a,\n\"value\": b\"\n}]":                                  3,
	} {
		_, err := readFirst(file, Options{})
		var refusal *Refusal
		require.ErrorAs(t, err, &refusal, file)
		require.Equal(t, want, refusal.MoreLines, file)
	}
}
