package gateway

import (
	"bytes"
	"encoding/json"
	"errors"
	"net/url"

	"example.com/kvstore"
	"example.com/kvstore/internal/web/itemjson"
)

// This file turns a group and a name, which is all that callers see, into a key, and back.

// joinKey gives the key of a name in a group, which is nil for none.
func joinKey(group *jsonBytes, name string) string {
	if group == nil {
		return name
	}
	return kvstore.Group(*group).Key(name)
}

// splitKey is the reverse of joinKey.
func splitKey(key string) (group *jsonBytes, name jsonBytes) { return itemjson.Split[jsonBytes](key) }

// urlPathForKey is what follows a route such as /kv/ to name a key.
func urlPathForKey(key string) string {
	group, name := splitKey(key)
	if group == nil {
		return url.PathEscape(key)
	}
	return url.PathEscape(string(name)) + "?group=" + url.QueryEscape(string(*group))
}

// applyGroupToKey makes a key of the name that a request for one key has given.
func (p *params) applyGroupToKey() error {
	if p.group != nil && p.key == "" && !p.keyInQuery {
		return invalidf("give a name in the group, as in /kv/NAME?group=GROUP; /scan?group=GROUP lists them")
	}
	p.key = joinKey(p.group, p.key)
	return nil
}

// scanOptions say what a scan lists, and behind which key it begins.
func (p *params) scanOptions() ([]kvstore.ScanOption, error) {
	opts := []kvstore.ScanOption{p.level, kvstore.Prefix(p.prefix)}
	cursorGroup := p.cursorGroup
	if p.group != nil {
		if p.prefix != "" {
			return nil, invalidf("give a group or a prefix, not both")
		}
		opts = append(opts, kvstore.Group(*p.group))
		if cursorGroup == nil && p.cursor != "" {
			cursorGroup = p.group
		}
	}
	return append(opts, kvstore.Cursor(joinKey(cursorGroup, p.cursor))), nil
}

// A batchKey is a key to read: a text, or {"group":"...","key":"..."}.
type batchKey struct {
	group *jsonBytes
	name  jsonBytes
}

func (k *batchKey) UnmarshalJSON(b []byte) error {
	if !bytes.HasPrefix(b, []byte("{")) {
		return k.name.UnmarshalJSON(b)
	}
	var named struct{ Group, Key *jsonBytes }
	if strictDecoder(b).Decode(&named) != nil {
		return json.Unmarshal(b, &k.name)
	}
	if named.Key == nil {
		return errors.New(`give a "key"`)
	}
	k.group, k.name = named.Group, *named.Key
	return nil
}
