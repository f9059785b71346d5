package gateway

import (
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"net/url"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/cursor"
	"example.com/kvstore/internal/web/itemjson"
	"example.com/kvstore/report"
)

// An HTTP client names a key in a kvstore.Group with two strings: the group, and the name within it. This file
// converts between such pairs and the single key that the store uses.

// joinKey returns the store key for name within group. A nil group means that the key has no group.
func joinKey(group *report.Text, name string) string {
	if group == nil {
		return name
	}
	return kvstore.Group(*group).Key(name)
}

// urlPathForKey returns the URL suffix that names key after a route such as /kv/.
func urlPathForKey(key string) string {
	group, name := itemjson.SplitGroupKey(key)
	if group == nil {
		return url.PathEscape(key)
	}
	return url.PathEscape(string(name)) + "?group=" + url.QueryEscape(string(*group))
}

// prefixKeyWithGroup combines the request's group parameter and key name into the key that the store uses, and saves
// it in p.key.
func (p *params) prefixKeyWithGroup() error {
	if p.group != nil && p.key == "" && !p.keyInQuery {
		return invalidf("give a name in the group, as in /kv/NAME?group=GROUP; /scan?group=GROUP lists them")
	}
	p.key = joinKey(p.group, p.key)
	return nil
}

// scanOptions returns the options for a scan: its consistency level, group, prefix and cursor.
func (p *params) scanOptions() []kvstore.ScanOption {
	opts := []kvstore.ScanOption{p.level, kvstore.Prefix(p.prefix)}
	cursorGroup := p.cursorGroup
	if p.group != nil {
		opts = append(opts, kvstore.Group(*p.group))
		if cursorGroup == nil && cursor.IsItemNameRatherThanCursor(p.cursor, string(*p.group)) {
			cursorGroup = p.group
		}
	}
	return append(opts, kvstore.Cursor(joinKey(cursorGroup, p.cursor)))
}

// A batchKey is one key of a batch read. In JSON it is either a plain key or {"group":"...","key":"..."}.
type batchKey struct {
	group *report.Text
	name  report.Text
}

func (k *batchKey) UnmarshalJSONFrom(d *jsontext.Decoder) error {
	if d.PeekKind() != '{' {
		return json.UnmarshalDecode(d, &k.name)
	}
	var object struct {
		Group, Key optional[*report.Text]
		Base64     optional[[]byte]
	}
	if err := json.UnmarshalDecode(d, &object); err != nil {
		return err
	}
	if object.Base64.given {
		if object.Base64.value == nil || object.Group.given || object.Key.given {
			return errNotText
		}
		k.name = report.Text(object.Base64.value)
		return nil
	}
	if object.Key.value == nil {
		return errors.New(`give a "key"`)
	}
	k.group = object.Group.value
	k.name = *object.Key.value
	return nil
}
