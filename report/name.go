package report

import "cmp"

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
