package report

import (
	"bytes"
	"encoding/json"
	"encoding/json/jsontext"
	"errors"
	"unicode/utf8"
)

// A Text holds arbitrary bytes. Its JSON form is a string if it is valid UTF-8, and {"base64": "..."} otherwise.
type Text string

type base64JSONWrapper struct {
	Base64 []byte `json:"base64"`
}

var errInvalidText = errors.New(`keys, values and elements are strings of valid Unicode, or {"base64":"..."}`)

// MarshalJSON implements json.Marshaler.
func (t Text) MarshalJSON() ([]byte, error) {
	if utf8.ValidString(string(t)) {
		return json.Marshal(string(t))
	}
	return json.Marshal(base64JSONWrapper{[]byte(t)})
}

// UnmarshalJSON implements json.Unmarshaler. It accepts only the two forms of a Text, and rejects invalid Unicode.
// Package json would replace that with U+FFFD, which would name a different key.
func (t *Text) UnmarshalJSON(b []byte) error {
	if bytes.HasPrefix(b, []byte(`"`)) {
		text, err := jsontext.AppendUnquote(nil, b)
		if err != nil {
			return errInvalidText
		}
		*t = Text(text)
		return nil
	}
	d := json.NewDecoder(bytes.NewReader(b))
	d.DisallowUnknownFields()
	var binary base64JSONWrapper
	if d.Decode(&binary) != nil || binary.Base64 == nil {
		return errInvalidText
	}
	*t = Text(binary.Base64)
	return nil
}
