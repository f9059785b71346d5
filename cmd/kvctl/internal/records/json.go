package records

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"unicode/utf8"
)

// wholeObject is the ValueField that stands for the record itself.
const wholeObject = "."

var (
	// objectLine finds a line that begins a JSON object.
	objectLine = regexp.MustCompile(`(?m)^\x{feff}?[ \t]*\{\s*"[^"]+"\s*:`)
	// document matches the start of an array of objects, or of an indented object.
	document = regexp.MustCompile(`^\x{feff}?\s*(\[\s*(\{|\]\s*$)|\{[ \t]*[\r\n]\s*")`)
	// escapes finds those of a JSON string; its group is half a surrogate pair.
	escapes = regexp.MustCompile(`(?i)\\ud[89ab]..\\ud[c-f]..|(\\ud[89a-f]..)|\\.`)
)

func looksLikeJSON(sample []byte) bool { return document.Match(sample) || objectLine.Match(sample) }

// A jsonReader reads an object from each line, so that a bad one spoils no other. In a document,
// objects end where their braces do.
type jsonReader struct {
	text              *text
	options           *Options
	document, inArray bool
}

func newJSONReader(t *text, sample []byte, o *Options) *jsonReader {
	return &jsonReader{text: t, options: o, document: document.Match(sample)}
}

func (r *jsonReader) next() ([]fields, error) {
	t := r.text
	t.begin()
	if r.document {
		r.keepElement()
	} else {
		for c, ok := t.read(); ok && !t.lineEnded(); c, ok = t.read() {
			t.keep(c)
			t.keepPlain('\n')
		}
	}
	switch object := bytes.Trim(t.kept.Bytes(), " \t\r\n,\x1a"); {
	case t.tooLong:
		return nil, errTooLong
	case t.err != nil && r.inArray:
		return nil, errors.New("the file ends inside its array; it may have been cut off")
	case len(object) == 0:
		return nil, nil
	default:
		return r.fields(object)
	}
}

// keepElement reads one element of a document, or one byte of what is between them.
func (r *jsonReader) keepElement() {
	t := r.text
	depth := 0
	quoted := false
	escaped := false
	for c, ok := t.read(); ok; c, ok = t.read() {
		switch {
		case quoted:
			quoted = escaped || c != '"'
			escaped = !escaped && c == '\\'
		case depth == 0 && (c == ']' || (c == '[' && !r.inArray)):
			r.inArray = c == '['
			return
		case depth == 0 && (c == ',' || c <= ' '):
			return
		case c == '"':
			quoted = true
		case c == '{' || c == '[':
			depth++
		case c == '}' || c == ']':
			depth--
			if depth <= 0 {
				t.keep(c)
				return
			}
		}
		t.keep(c)
	}
}

func (r *jsonReader) fields(object []byte) ([]fields, error) {
	switch {
	case !utf8.Valid(object):
		return nil, errNotUTF8
	case !json.Valid(object):
		return nil, fmt.Errorf("not JSON: %w", json.Unmarshal(object, new(struct{})))
	case object[0] != '{':
		return nil, errors.New(`not an object such as {"key": "a", "value": "b"}`)
	}
	f := fields{}
	d := json.NewDecoder(bytes.NewReader(object))
	if r.options.ValueField == wholeObject {
		f["value"] = compact(object)
	}
	var printed *item
	if r.options.field("key") == "key" {
		printed = itemIn(object)
	}
	for d.Token(); d.More(); { // the object is valid, so the decoder cannot fail
		var raw json.RawMessage
		name, _ := d.Token()
		d.Decode(&raw)
		field := r.options.field(name.(string))
		switch {
		case field != "":
		case printed != nil && name == "group":
			field = "group"
		case printed != nil && describesItem(name.(string)):
		case string(raw) != "null" && r.options.ValueField != wholeObject:
			r.text.doubt(fmt.Sprintf("the field %.40q is left out%s", name, renameAdvice(name.(string))))
		}
		if err := f.setJSON(field, raw); err != nil {
			return nil, err
		}
	}
	if printed != nil && f.has("group") && !f.has("key") { // HTTP leaves an empty name out
		f["key"] = ""
	}
	if printed != nil && r.options.field("value") == "value" {
		return printed.records(f)
	}
	return []fields{f}, nil
}

// setJSON takes what Bytes makes as its content, and anything else as its JSON text.
func (f fields) setJSON(name string, raw []byte) error {
	switch _, twice := f[name]; {
	case name == "", name != "value" && string(raw) == "null":
	case twice:
		return fmt.Errorf("the %s is given twice", name)
	case raw[0] == '"':
		var s string
		json.Unmarshal(raw, &s)
		f[name] = s
		if strings.ContainsRune(s, utf8.RuneError) && hasHalfPair(raw) {
			return fmt.Errorf("the %s has half a surrogate pair, which is no text; give bytes in base64", name)
		}
	default:
		text := compact(raw)
		if rest, ok := strings.CutPrefix(text, `{"base64":"`); ok && strings.Count(rest, `"`) == 1 && (name == "group" || name == "key" || name == "value") {
			return f.setJSON(name+"_base64", []byte(`"`+strings.TrimSuffix(rest, "}")))
		}
		f[name] = text
		if name != "value" && strings.IndexByte("{[tf", raw[0]) >= 0 {
			return fmt.Errorf("the %s is neither a string nor a number", name)
		}
	}
	return nil
}

// hasHalfPair finds what package json silently turns into U+FFFD.
func hasHalfPair(raw []byte) bool {
	for at := escapes.FindSubmatchIndex(raw); at != nil; at = escapes.FindSubmatchIndex(raw) {
		if at[2] >= 0 {
			return true
		}
		raw = raw[at[1]:]
	}
	return false
}

func compact(valid []byte) string {
	var b bytes.Buffer
	json.Compact(&b, valid)
	return b.String()
}
