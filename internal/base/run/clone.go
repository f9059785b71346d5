package run

import (
	"reflect"
	"slices"
	"strings"
)

// CloneOptions returns a copy of opts in which each option that is a string has its own memory. An iterator needs that,
// because its caller may reuse the memory of a prefix or key before the loop starts.
func CloneOptions[Option any](opts []Option) []Option {
	copies := slices.Clone(opts)
	for i, o := range copies {
		if v := reflect.ValueOf(o); v.Kind() == reflect.String {
			text := strings.Clone(v.String())
			copies[i] = reflect.ValueOf(text).Convert(v.Type()).Interface().(Option)
		}
	}
	return copies
}
