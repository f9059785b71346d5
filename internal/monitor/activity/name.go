package activity

import (
	"slices"
	"strings"

	"example.com/kvstore/internal/base/group"
	"example.com/kvstore/report"
)

// DisplayNameOfKey converts a stored key to the form shown in reports, which separates a grouped key from its group. The
// result shares memory with key.
func DisplayNameOfKey(key string) report.Name {
	if g, name, ok := group.Split(key); ok {
		return report.Name{Kind: report.GroupKey, Group: report.Text(g), Key: report.Text(name)}
	}
	return report.Name{Kind: report.Key, Key: report.Text(key)}
}

// DisplayNameOfScan is like DisplayNameOfKey for the prefix of a scan.
func DisplayNameOfScan(prefix string) report.Name {
	if g, ok := group.ParsePrefix(prefix); ok {
		return report.Name{Kind: report.Group, Group: report.Text(g)}
	}
	return report.Name{Kind: report.Prefix, Key: report.Text(prefix)}
}

// TruncatedCopy returns a copy of n whose group and key together are cut to report.MaxNameBytes.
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

// KeyOrGroupName returns the name of n's key group, or the key itself if n has no group. Key prefixes, such as
// those in access grants, are matched against this text.
func KeyOrGroupName(n report.Name) report.Text {
	if n.Kind == report.Key || n.Kind == report.Prefix {
		return n.Key
	}
	return n.Group
}

// AllowedKeyPrefixes lists the key prefixes that a client may read, and is used to hide other keys from its reports. The list
// is sorted, and no prefix starts with another. An empty list allows no key.
type AllowedKeyPrefixes []report.Text

// NewAllowedKeyPrefixes returns a list that allows the keys with the given prefixes.
func NewAllowedKeyPrefixes(prefixes ...string) (r AllowedKeyPrefixes) {
	for _, p := range prefixes {
		r = append(r, report.Text(p))
	}
	slices.Sort(r)
	return r
}

// AllowsAll reports whether the prefixes cover every key.
func (r AllowedKeyPrefixes) AllowsAll() bool { return len(r) > 0 && r[0] == "" }

// Allows reports whether the key or group n starts with one of the readable prefixes.
func (r AllowedKeyPrefixes) Allows(n report.Name) bool {
	text := KeyOrGroupName(n)
	i, found := slices.BinarySearch(r, text)
	return found || (i > 0 && strings.HasPrefix(string(text), string(r[i-1])))
}
