package rediscopy

import "strings"

const maxExamples = 5

// A Tally counts keys, and keeps the first few as examples.
type Tally struct {
	Count    int
	Examples []string
}

// Add counts a key.
func (t *Tally) Add(key string) {
	t.Count++
	if len(t.Examples) < maxExamples {
		t.Examples = append(t.Examples, strings.Clone(key))
	}
}
