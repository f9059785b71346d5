package main

import (
	"bytes"
	"encoding/json"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/cmd/kvctl/internal/records"
	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/web/itemjson"
)

// An itemJSON is an item for programs: that of HTTP, and more. Import reads it too.
type itemJSON struct {
	// These two stand for those of the Item, since import needs a key also where that is empty.
	Group any `json:"group,omitempty"`
	Key   any `json:"key"`
	itemjson.Item[jsonText]
	// These two come behind the expiry, where scripts know them.
	Version  kvstore.Version `json:"version"`
	Modified time.Time       `json:"modified"`
	Type     string          `json:"type,omitempty"` // the Kind, by the name that scripts know
	Content  any             `json:"content,omitempty"`
	Siblings []itemJSON      `json:"siblings,omitempty"`
}

// A jsonText is bytes in the form that export gives them.
type jsonText string

func (t jsonText) MarshalJSON() ([]byte, error) {
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	err := e.Encode(records.Bytes(string(t)))
	return b.Bytes(), err
}

func itemToJSON(it kvstore.Item) itemJSON {
	named := records.Record{Key: it.Key}.Object()
	j := itemJSON{Group: named.Group, Key: named.Key, Item: itemjson.Of[jsonText](it), Version: it.Version, Modified: it.Modified.UTC()}
	j.Value = new(jsonText(it.Value))
	if s, ok := decodeCRDT(it); ok {
		j.Type, j.Content = j.Kind, itemjson.Content[jsonText](s)
	}
	for _, s := range unmergedSiblings(it) {
		j.Siblings = append(j.Siblings, itemToJSON(s))
	}
	return j
}

func itemToRecord(it kvstore.Item) records.Record {
	return records.Record{Key: it.Key, Value: string(it.Value), Expires: it.Expires}
}

// decodeCRDT decodes a counter, set or map.
func decodeCRDT(it kvstore.Item) (crdt.State, bool) { return itemjson.State(it.Value) }

// unmergedSiblings gives the concurrent values, unless they have merged by themselves.
func unmergedSiblings(it kvstore.Item) []kvstore.Item {
	for _, s := range it.Siblings() {
		if merged := crdt.Encoded(s.Value) || (len(s.Value) == 0 && crdt.Encoded(it.Value)); !merged {
			return it.Siblings()
		}
	}
	return nil
}

// displayValue is an item's value for people, in one line.
func displayValue(it kvstore.Item) string {
	text := it.Value
	if s, ok := decodeCRDT(it); ok {
		text, _ = json.Marshal(itemjson.Content[jsonText](s))
	}
	return quoteIfNeeded(string(text))
}
