package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"regexp"
	"strconv"
)

// syntaxErrorText describes a syntax error after its line number. The parser often names the line before the list or
// map that contains the error.
const syntaxErrorText = "the syntax is wrong near this line, or in the list or map that follows"

// lineOfSyntaxError returns the line that an error of the YAML parser names, or 1. The rest of the error must not be
// printed, because it may quote a secret.
func lineOfSyntaxError(err error) int {
	line := 1
	// The parser leaves out the number for the first line, and for an error that has no position.
	_, _ = fmt.Sscanf(err.Error(), "yaml: line %d:", &line)
	return line
}

// jsonEscapes matches each escape sequence in a JSON string. A surrogate pair is one match.
var jsonEscapes = regexp.MustCompile(`(?i)\\ud[89ab]..\\ud[c-f]..|\\.`)

// convertJSONEscapes makes JSON text acceptable to the YAML parser by rewriting escaped slashes and surrogate
// pairs. Other text is returned unchanged.
func convertJSONEscapes(text []byte) []byte {
	if !json.Valid(text) {
		return text
	}
	return jsonEscapes.ReplaceAllFunc(text, func(escape []byte) []byte {
		if len(escape) == 2 && escape[1] != '/' {
			return escape
		}
		var meant string
		// Unmarshal cannot fail, because the escape comes from valid JSON.
		_ = json.Unmarshal([]byte(`"`+string(escape)+`"`), &meant)
		return bytes.Trim([]byte(strconv.QuoteToASCII(meant)), `"`)
	})
}
