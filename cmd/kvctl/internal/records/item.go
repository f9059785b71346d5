package records

import (
	"bytes"
	"encoding/json"
	"errors"
	"slices"
	"time"

	"example.com/kvstore"
)

// An printedItem is a key as get, scan and watch print it with -o json, and as HTTP serves it. It differs
// from a record: "group" is the key's group, null is no value, and there may be siblings.
type printedItem struct {
	Value    json.RawMessage
	Kind     string
	Version  *kvstore.Version
	Modified time.Time
	Expires  json.RawMessage
	Siblings []printedItem
}

// parsePrintedItem gives nil unless a JSON object is an item. Its version tells it from the objects of other programs.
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

// isItemMetadata reports whether a field of an item says nothing that an import would keep.
func isItemMetadata(name string) bool {
	return slices.Contains([]string{"version", "modified", "kind", "type", "content", "siblings", "event", "cursor"}, name)
}

var errAbsent = errors.New("the key had no value when this was printed; leave the line out")

// records gives the fields of each of the item's values, the newest last, as export would have written
// them. f are those of the item itself.
func (it printedItem) records(f fields) (all []fields, err error) {
	if it.isAbsent() {
		return nil, errAbsent
	}
	if it.isMergedValue() {
		return []fields{f}, nil
	}
	for _, sibling := range slices.Backward(it.Siblings) {
		if sibling.Value == nil || sibling.isAbsent() {
			continue
		}
		one := fields{}
		for _, name := range []string{"group", "group_base64", "key", "key_base64"} {
			if text, ok := f[name]; ok {
				one[name] = text
			}
		}
		err = one.setJSON("value", sibling.Value)
		if err == nil && sibling.Expires != nil {
			err = one.setJSON("expires", sibling.Expires)
		}
		if err != nil {
			return nil, err
		}
		all = append(all, one)
	}
	if all == nil {
		return []fields{f}, nil
	}
	return all, nil
}

// isMergedValue reports whether the item's own value stands for all its siblings: it is the state that they
// merge into, or the result of a merge function.
func (it printedItem) isMergedValue() bool {
	if it.Kind != "" {
		return !slices.ContainsFunc(it.Siblings, func(s printedItem) bool { return s.Kind == "" && string(s.Value) != `""` })
	}
	return !slices.ContainsFunc(it.Siblings, func(s printedItem) bool { return bytes.Equal(s.Value, it.Value) })
}
