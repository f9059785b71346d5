// Package itemjson defines the JSON form of a kvstore.Item for the HTTP gateway, the console and kvctl.
package itemjson

import (
	"encoding/json"
	"fmt"
	"time"
	"unicode/utf8"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
)

// A TextOrBase64 holds arbitrary bytes. Its JSON form is a string if it is valid UTF-8, and {"base64": "..."} otherwise.
type TextOrBase64 string

// MarshalJSON encodes t as a string, or as a base64 object if it is not valid UTF-8.
func (t TextOrBase64) MarshalJSON() ([]byte, error) {
	if utf8.ValidString(string(t)) {
		return json.Marshal(string(t))
	}
	return json.Marshal(map[string][]byte{"base64": []byte(t)})
}

// An Item is the JSON form of one value. T is TextOrBase64 or a similar type. Types that embed Item add their own field for
// siblings.
type Item[T ~string] struct {
	// Group is set for a key in a group. Key is then the name within that group.
	Group *T `json:"group,omitempty"`
	Key   T  `json:"key,omitempty"`
	// Value is null if the key has no value.
	Value *T `json:"value"`
	// Kind is set if Value is an encoded counter, set or map.
	Kind     string          `json:"kind,omitempty"`
	Version  kvstore.Version `json:"version"`
	Modified time.Time       `json:"modified,omitzero"`
	Expires  time.Time       `json:"expires,omitzero"`
}

// FromItem converts an item to its JSON form. It leaves Value for the caller to set, because the value may be too large
// to copy.
func FromItem[T ~string](it kvstore.Item) Item[T] {
	out := Item[T]{Version: it.Version}
	out.Group, out.Key = SplitGroupKey[T](it.Key)
	if it.Found() {
		out.Modified, out.Expires = it.Modified.UTC(), it.Expires.UTC()
	}
	if s, ok := DecodeCRDT(it.Value); ok {
		out.Kind = s.Kind().String()
	}
	return out
}

// SplitGroupKey returns a key's group and its name within the group. For a key outside any group it returns nil and the
// key.
func SplitGroupKey[T ~string](key string) (group *T, name T) {
	if g, name, ok := kvstore.SplitKey(key); ok {
		return new(T(g)), T(name)
	}
	return nil, T(key)
}

// DecodeCRDT decodes a value that is a counter, set or map. The result may alias value.
func DecodeCRDT(value []byte) (crdt.State, bool) {
	if !crdt.Encoded(value) {
		// Return early to avoid building a decoding error for every plain value.
		return crdt.State{}, false
	}
	s, err := crdt.DecodeNoCopy(value)
	return s, err == nil
}

// CRDTContents returns a CRDT's contents for JSON encoding: a counter's value, a set's elements, a register's values or
// a map's fields.
func CRDTContents[T ~string](s crdt.State) any {
	switch s.Kind() {
	case crdt.CounterKind:
		n, err := s.Count()
		if err != nil {
			return err.Error()
		}
		return n
	case crdt.SetKind:
		return convertToStrings[T](s.Elements())
	case crdt.MapKind:
		fields := map[string]any{}
		for _, f := range s.Fields() {
			field, _ := s.Field(f)
			fields[fmt.Sprintf("%v:%s", f.Kind, f.Name)] = CRDTContents[T](field)
		}
		return fields
	}
	return convertToStrings[T](s.Values())
}

func convertToStrings[T ~string, V string | []byte](values []V) []T {
	all := make([]T, len(values))
	for i, v := range values {
		all[i] = T(v)
	}
	return all
}
