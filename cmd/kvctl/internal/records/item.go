package records

import (
	"bytes"
	"encoding/json"
	"errors"
	"slices"
	"time"

	"example.com/kvstore"
)

// A printedItem is the JSON that get, scan and watch print with -o json, and that the HTTP gateway serves. It
// differs from an exported record in three ways: the group's field is named "group", a null value means a missing
// key, and there may be siblings.
type printedItem struct {
	Value    json.RawMessage
	Kind     string
	Version  *kvstore.Version
	Modified time.Time
	Expires  json.RawMessage
	Siblings []printedItem
}

// parsePrintedItem returns object as a printedItem, or nil if it is something else. The version field distinguishes
// items from other programs' objects.
func parsePrintedItem(object []byte) *printedItem {
	var it printedItem
	if !bytes.Contains(object, []byte(`"version"`)) || json.Unmarshal(object, &it) != nil {
		return nil
	}
	if it.Version == nil || (it.Modified.IsZero() && !it.isAbsent()) {
		return nil
	}
	return &it
}

func (it printedItem) isAbsent() bool { return string(it.Value) == "null" }

// isItemMetadata reports whether the named field of a printed item is metadata that import ignores.
func isItemMetadata(name string) bool {
	return slices.Contains([]string{"version", "modified", "kind", "type", "content", "siblings", "event", "cursor"}, name)
}

var errAbsent = errors.New("the key had no value when this was printed; leave the line out")

// toRecords returns one record for each of the item's values, newest last, as export would write them. f holds the
// item's top-level fields.
func (it printedItem) toRecords(f rawFields) (all []rawFields, err error) {
	if it.isAbsent() {
		return nil, errAbsent
	}
	if it.isMergeOfSiblings() {
		return []rawFields{f}, nil
	}
	for _, sibling := range slices.Backward(it.Siblings) {
		if sibling.Value == nil || sibling.isAbsent() {
			continue
		}
		one := rawFields{}
		for _, name := range []string{"group", "group_base64", "key", "key_base64"} {
			if text, ok := f[name]; ok {
				one[name] = text
			}
		}
		err = one.setFieldFromJSON("value", sibling.Value)
		if err == nil && sibling.Expires != nil {
			err = one.setFieldFromJSON("expires", sibling.Expires)
		}
		if err != nil {
			return nil, err
		}
		all = append(all, one)
	}
	if all == nil {
		return []rawFields{f}, nil
	}
	return all, nil
}

// isMergeOfSiblings reports whether the item's value represents all its siblings, either as their merged CRDT state or
// as the result of a merge function.
func (it printedItem) isMergeOfSiblings() bool {
	if it.Kind != "" {
		return !slices.ContainsFunc(it.Siblings, func(s printedItem) bool { return s.Kind == "" && string(s.Value) != `""` })
	}
	return !slices.ContainsFunc(it.Siblings, func(s printedItem) bool { return bytes.Equal(s.Value, it.Value) })
}
