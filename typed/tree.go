package typed

import (
	"bytes"
	"encoding/json/jsontext"
	"strings"
)

// A node is a JSON value, with its fields or elements.
type node struct {
	text jsontext.Value
	name string // set if the node is a field of an object
	// quotedName is the name as it was written. It differs from name in more than quoting if it is not valid Unicode.
	quotedName []byte
	children   []*node
	// offset is the decoder's input offset just before it reads the value.
	offset int64
}

// parse returns the tree of a JSON text. The tree refers to b.
func parse(b []byte) (*node, error) {
	return parseNode(jsontext.NewDecoder(bytes.NewReader(b), decodeOptions), b)
}

func parseNode(d *jsontext.Decoder, b []byte) (*node, error) {
	n := &node{offset: d.InputOffset()}
	first, err := d.ReadToken()
	if err != nil {
		return nil, err
	}
	if kind := first.Kind(); kind == '{' || kind == '[' {
		for d.PeekKind() != '}' && d.PeekKind() != ']' {
			var name string
			var quotedName []byte
			if kind == '{' {
				start := d.InputOffset()
				token, err := d.ReadToken()
				if err != nil {
					return nil, err
				}
				name = token.String()
				quotedName = textSince(d, b, start)
			}
			child, err := parseNode(d, b)
			if err != nil {
				return nil, err
			}
			child.name = name
			child.quotedName = quotedName
			n.children = append(n.children, child)
		}
		if _, err := d.ReadToken(); err != nil {
			return nil, err
		}
	}
	n.text = textSince(d, b, n.offset)
	return n, nil
}

// textSince returns what d has read of b since the given offset.
func textSince(d *jsontext.Decoder, b []byte, offset int64) []byte {
	// The offset is the end of the previous token, so a separator may precede the text.
	return bytes.TrimLeft(b[offset:d.InputOffset()], ",: \t\r\n")
}

func (n *node) isObject() bool { return n != nil && n.text.Kind() == '{' }
func (n *node) isArray() bool  { return n != nil && n.text.Kind() == '[' }

// fields returns the fields by name. It returns none if n is not an object.
func (n *node) fields() map[string]*node {
	if !n.isObject() {
		return nil
	}
	fields := make(map[string]*node, len(n.children))
	for _, field := range n.children {
		fields[field.name] = field
	}
	return fields
}

// fieldsMissingFrom returns those fields of n that are not among others, by their names in lower case.
func (n *node) fieldsMissingFrom(others map[string]*node) map[string]*node {
	missing := map[string]*node{}
	if !n.isObject() {
		return missing
	}
	for _, field := range n.children {
		if others[field.name] == nil {
			missing[strings.ToLower(field.name)] = field
		}
	}
	return missing
}

// elements returns the elements. It returns none if n is not an array.
func (n *node) elements() []*node {
	if !n.isArray() {
		return nil
	}
	return n.children
}

// appendTo appends the JSON text of the tree, which may have changed since it was parsed. It leaves out the nodes for
// which omit returns true.
func (n *node) appendTo(b []byte, omit func(*node) bool) []byte {
	if !n.isObject() && !n.isArray() {
		return append(b, n.text...)
	}
	b = append(b, n.text[0])
	start := len(b)
	for _, child := range n.children {
		if omit(child) {
			continue
		}
		if len(b) > start {
			b = append(b, ',')
		}
		if n.isObject() {
			b = append(b, child.quotedName...)
			b = append(b, ':')
		}
		b = child.appendTo(b, omit)
	}
	return append(b, n.text[len(n.text)-1])
}
