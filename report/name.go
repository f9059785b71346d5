package report

import (
	"cmp"
	"encoding/json"
	"unicode/utf8"
)

// MaxNameBytes is the length at which a report truncates a name or prefix. For a key in a group, it limits the
// combined length of the group's name and the key's name.
const MaxNameBytes = 512

// These are the values of Name.Kind.
const (
	// Key is a key outside any group.
	Key = "key"
	// GroupKey is a key in a group.
	GroupKey = "group key"
	// Group means that the Name refers to all keys of a kvstore.Group, rather than to one key.
	Group = "group"
	// Prefix stands for scans of the whole store. Name.Key is the prefix that they select, which may be empty.
	Prefix = "prefix"
	// Hidden is a key, group or prefix that the caller may not read.
	Hidden = "hidden"
)

// A Name identifies a key, a group or the prefix of a scan.
type Name struct {
	Kind  string `json:"kind"`
	Group Text   `json:"group,omitempty"`
	// Key is the key, or its name within Group.
	Key Text `json:"key,omitempty"`
	// Truncated is set if the name was cut off after MaxNameBytes.
	Truncated bool `json:"truncated,omitempty"`
}

// Compare orders names by group and then by key.
func (n Name) Compare(other Name) int {
	return cmp.Or(cmp.Compare(n.Group, other.Group), cmp.Compare(n.Key, other.Key), cmp.Compare(n.Kind, other.Kind))
}

// A Text holds arbitrary bytes. Its JSON form is a string if it is valid UTF-8, and {"base64": "..."} otherwise.
type Text string

type base64JSONWrapper struct {
	Base64 []byte `json:"base64"`
}

// MarshalJSON implements json.Marshaler.
func (t Text) MarshalJSON() ([]byte, error) {
	if utf8.ValidString(string(t)) {
		return json.Marshal(string(t))
	}
	return json.Marshal(base64JSONWrapper{[]byte(t)})
}

// UnmarshalJSON implements json.Unmarshaler.
func (t *Text) UnmarshalJSON(b []byte) error {
	if len(b) > 0 && b[0] == '"' {
		return json.Unmarshal(b, (*string)(t))
	}
	var binary base64JSONWrapper
	if err := json.Unmarshal(b, &binary); err != nil {
		return err
	}
	*t = Text(binary.Base64)
	return nil
}
