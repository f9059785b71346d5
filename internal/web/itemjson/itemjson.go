// Package itemjson defines the JSON form of a kvstore.Item for the HTTP gateway, the console and kvctl.
package itemjson

import (
	"fmt"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
	"example.com/kvstore/report"
)

// An Item is the JSON form of one value. Types that embed Item add their own field for siblings.
type Item struct {
	// Group is set for a key in a group. Key is then the name within that group.
	Group *report.Text `json:"group,omitempty"`
	Key   report.Text  `json:"key,omitempty"`
	// Value is null if the key has no value.
	Value *report.Text `json:"value"`
	// Kind is set if Value is an encoded counter, set or map.
	Kind     string          `json:"kind,omitempty"`
	Version  kvstore.Version `json:"version"`
	Modified time.Time       `json:"modified,omitzero"`
	Expires  time.Time       `json:"expires,omitzero"`
}

// FromItem converts an item to its JSON form. It leaves Value for the caller to set, because the value may be too large
// to copy.
func FromItem(it kvstore.Item) Item {
	out := Item{Version: it.Version}
	out.Group, out.Key = SplitGroupKey(it.Key)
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
func SplitGroupKey(key string) (group *report.Text, name report.Text) {
	if g, name, ok := kvstore.SplitKey(key); ok {
		return new(report.Text(g)), report.Text(name)
	}
	return nil, report.Text(key)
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
// a map's fields. toJSON returns the JSON form of an element or a value.
func CRDTContents(s crdt.State, toJSON func(string) any) any {
	switch s.Kind() {
	case crdt.CounterKind:
		n, err := s.Count()
		if err != nil {
			return err.Error()
		}
		return n
	case crdt.SetKind:
		return convertAll(s.Elements(), toJSON)
	case crdt.MapKind:
		fields := map[string]any{}
		for _, f := range s.Fields() {
			field, _ := s.Field(f)
			fields[fmt.Sprintf("%v:%s", f.Kind, f.Name)] = CRDTContents(field, toJSON)
		}
		return fields
	}
	return convertAll(s.Values(), toJSON)
}

func convertAll[V string | []byte](values []V, toJSON func(string) any) []any {
	all := make([]any, len(values))
	for i, v := range values {
		all[i] = toJSON(string(v))
	}
	return all
}
