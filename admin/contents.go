package admin

import (
	"strconv"
	"strings"

	"example.com/kvstore/crdt"
)

// formatContents returns a counter, set, register or map as the console shows it, such as
//
//	{"name": "Ann" | "Anna", "tags": ["<new>", "\xff"], "visits": 7}
//
// The shape of a field shows its kind, and "|" separates a register's concurrent values. Strings are Go string literals,
// as in console/notation.js.
func formatContents(s crdt.State) string {
	var parts []string
	switch s.Kind() {
	case crdt.CounterKind:
		n, err := s.Count()
		if err != nil {
			return err.Error()
		}
		return strconv.FormatInt(n, 10)
	case crdt.SetKind:
		for _, element := range s.Elements() {
			parts = append(parts, strconv.Quote(element))
		}
		return "[" + strings.Join(parts, ", ") + "]"
	case crdt.MapKind:
		for _, f := range s.Fields() {
			field, _ := s.Field(f) // Fields lists only fields that exist.
			parts = append(parts, strconv.Quote(f.Name)+": "+formatContents(field))
		}
		return "{" + strings.Join(parts, ", ") + "}"
	}
	for _, value := range s.Values() {
		parts = append(parts, strconv.Quote(string(value)))
	}
	return strings.Join(parts, " | ")
}
