// Package itemjson is the form of a kvstore.Item in JSON, for HTTP, the console and kvctl.
package itemjson

import (
	"encoding/json"
	"fmt"
	"time"
	"unicode/utf8"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
)

// A Text is any bytes. In JSON it is a string if it is UTF-8, and else {"base64": "..."}.
type Text string

// MarshalJSON gives one of the two forms.
func (t Text) MarshalJSON() ([]byte, error) {
	if utf8.ValidString(string(t)) {
		return json.Marshal(string(t))
	}
	return json.Marshal(map[string][]byte{"base64": []byte(t)})
}

// An Item has the fields of one value. T is Text, or a type like it. Those who embed an Item add
// its siblings, in their own type.
type Item[T ~string] struct {
	Group    *T              `json:"group,omitempty"` // Key is then the name in it
	Key      T               `json:"key,omitempty"`
	Value    *T              `json:"value"`          // null if the key has none
	Kind     string          `json:"kind,omitempty"` // of a Value that is an encoded state
	Version  kvstore.Version `json:"version"`
	Modified time.Time       `json:"modified,omitzero"`
	Expires  time.Time       `json:"expires,omitzero"`
}

// Of gives all but the Value, which is left to the caller: it may be too large to copy.
func Of[T ~string](it kvstore.Item) Item[T] {
	out := Item[T]{Version: it.Version}
	out.Group, out.Key = Split[T](it.Key)
	if it.Found() {
		out.Modified, out.Expires = it.Modified.UTC(), it.Expires.UTC()
	}
	if s, ok := State(it.Value); ok {
		out.Kind = s.Kind().String()
	}
	return out
}

// Split gives the group of a key, or nil, and its name.
func Split[T ~string](key string) (group *T, name T) {
	if g, name, ok := kvstore.SplitKey(key); ok {
		return new(T(g)), T(name)
	}
	return nil, T(key)
}

// State decodes a value that is a counter, set or map.
func State(value []byte) (crdt.State, bool) {
	if !crdt.Encoded(value) { // spares plain values the cost of an error
		return crdt.State{}, false
	}
	s, err := crdt.Decode(value)
	return s, err == nil
}

// Content is what a state holds: a count, elements, values, or fields with theirs.
func Content[T ~string](s crdt.State) any {
	switch s.Kind() {
	case crdt.CounterKind:
		n, err := s.Count()
		if err != nil {
			return err.Error()
		}
		return n
	case crdt.SetKind:
		return toTexts[T](s.Elements())
	case crdt.MapKind:
		fields := map[string]any{}
		for _, f := range s.Fields() {
			field, _ := s.Field(f)
			fields[fmt.Sprintf("%v:%s", f.Kind, f.Name)] = Content[T](field)
		}
		return fields
	}
	return toTexts[T](s.Values())
}

func toTexts[T ~string, V string | []byte](values []V) []T {
	all := make([]T, len(values))
	for i, v := range values {
		all[i] = T(v)
	}
	return all
}
