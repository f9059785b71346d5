package activity

import (
	"slices"
	"strings"

	"example.com/kvstore/internal/base/group"
	"example.com/kvstore/report"
)

// NameOf returns the full name of a stored key. The name shares the key's memory.
func NameOf(key string) report.Name {
	if g, name, ok := group.Split(key); ok {
		return report.Name{Kind: report.GroupKey, Group: report.Text(g), Key: report.Text(name)}
	}
	return report.Name{Kind: report.Key, Key: report.Text(key)}
}

// TruncatedCopy returns a copy of the first report.MaxNameBytes of n.
func TruncatedCopy(n report.Name) report.Name {
	g := n.Group[:min(len(n.Group), report.MaxNameBytes)]
	key := n.Key[:min(len(n.Key), report.MaxNameBytes-len(g))]
	return report.Name{
		Kind:      n.Kind,
		Group:     report.Text(strings.Clone(string(g))),
		Key:       report.Text(strings.Clone(string(key))),
		Truncated: n.Truncated || len(g) < len(n.Group) || len(key) < len(n.Key),
	}
}

// MatchedText returns the part of a name that prefixes apply to: the group's name if there is one, and else the key.
func MatchedText(n report.Name) report.Text {
	if n.Kind == report.Key {
		return n.Key
	}
	return n.Group
}

// Readable lists the prefixes that the reader of a report may read, in ascending order. None begins with another.
// The zero value allows nothing.
type Readable []report.Text

// NewReadable converts the prefixes of a caller's grant.
func NewReadable(prefixes ...string) (r Readable) {
	for _, p := range prefixes {
		r = append(r, report.Text(p))
	}
	slices.Sort(r)
	return r
}

// AllowsAll reports whether the reader may read every key.
func (r Readable) AllowsAll() bool { return len(r) > 0 && r[0] == "" }

// Allows reports whether the reader may see n.
func (r Readable) Allows(n report.Name) bool {
	text := MatchedText(n)
	i, found := slices.BinarySearch(r, text)
	return found || (i > 0 && strings.HasPrefix(string(text), string(r[i-1])))
}
