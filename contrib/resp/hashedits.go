package resp

import (
	"maps"
	"slices"
	"time"

	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/redishash"
)

// hashEdits records the fields that an atomic update has set or deleted. It is immutable.
type hashEdits struct {
	fields *editLayer[fieldEdit]
	// size is the number of fields after the edits.
	size int
	// hasSets is set if the underlying CRDT map has entries that are sets. Redis clients do not see these entries
	// as hash fields, but deleting the last hash field must not delete them.
	hasSets bool
}

// A fieldEdit is the latest change of one field.
type fieldEdit struct {
	// text is the new value, or nil if the field is deleted.
	text []byte
	// dropsCounter is set if any edit in this update deleted the field or set it to a non-integer. If the field is
	// stored as a CRDT counter, that counter is then discarded, even if a later edit sets an integer again. So are
	// the request IDs with which the counter detects repeated increments.
	dropsCounter bool
}

// checkHash returns an error unless v is a hash or is missing.
func (v *value) checkHash() error {
	if v.exists() && v.state.Kind() != crdt.MapKind {
		return errWrongType
	}
	return nil
}

func (v *value) findFieldEdit(name string) (fieldEdit, bool) {
	if v.hashEdits == nil {
		return fieldEdit{}, false
	}
	return v.hashEdits.fields.find(name)
}

// field returns the value of a hash's field, or nil if the field does not exist.
func (v *value) field(name string) ([]byte, error) {
	if edit, edited := v.findFieldEdit(name); edited {
		return edit.text, nil
	}
	return redishash.FieldValue(v.state, name)
}

func (v *value) hasField(name string) bool {
	if edit, edited := v.findFieldEdit(name); edited {
		return edit.text != nil
	}
	return redishash.HasField(v.state, name)
}

// fieldNames returns the names of a hash's fields in ascending order.
func (v *value) fieldNames() []string {
	names := redishash.FieldNames(v.state)
	if v.hashEdits == nil {
		return names
	}
	names = slices.AppendSeq(names, maps.Keys(v.hashEdits.fields.all()))
	names = slices.DeleteFunc(names, func(name string) bool { return !v.hasField(name) })
	slices.Sort(names)
	return slices.Compact(names)
}

func (v *value) hashSize() int {
	if v.hashEdits == nil {
		return len(v.fieldNames())
	}
	return v.hashEdits.size
}

// setField sets a field to text, or deletes it if text is nil. The value must have passed checkHash, and text must not
// change until the update ends.
func (p *pendingValue) setField(name string, text []byte) error {
	if len(name) > crdt.MaxNameBytes {
		return errorf("the name of a field has at most %d bytes", crdt.MaxNameBytes)
	}
	if p.hashEdits == nil {
		if err := p.beginHashEdits(); err != nil {
			return err
		}
	}
	edits := *p.hashEdits
	if p.hasField(name) {
		edits.size--
	}
	if text != nil {
		edits.size++
	}
	earlier, _ := edits.fields.find(name)
	_, isCount := crdt.ParseCount(text)
	edits.fields = edits.fields.with(map[string]fieldEdit{name: {text, earlier.dropsCounter || !isCount}})
	p.hashEdits = &edits
	p.changed = true
	if !p.exists() {
		// Deleting the last field also removes the expiry.
		p.clear()
	}
	return nil
}

// beginHashEdits prepares the first edit of a hash. If the key is missing, it starts from an empty map.
func (p *pendingValue) beginHashEdits() error {
	if p.hasTimestampNearOverflow() {
		return errWrongType
	}
	if !p.exists() {
		removeNothing := crdt.Mutation{Kind: crdt.MapKind, Field: crdt.Field{Kind: crdt.RegisterKind}, Remove: true}
		empty, err := p.applyAndEncode(crdt.State{}, removeNothing)
		if err != nil {
			return err
		}
		p.put(empty, time.Time{})
	}
	isSet := func(f crdt.Field) bool { return f.Kind == crdt.SetKind }
	size := p.hashSize()
	p.hashEdits = &hashEdits{size: size, hasSets: size < p.state.Len() && slices.ContainsFunc(p.state.Fields(), isSet)}
	return nil
}

// encodeHash returns the encoded map with all edits applied.
func (p *pendingValue) encodeHash() ([]byte, error) {
	var mutations []crdt.Mutation
	for name, edit := range p.hashEdits.fields.all() {
		before := p.state
		if edit.dropsCounter {
			mutations = redishash.AppendDelete(mutations, before, name)
			before = crdt.State{}
		}
		if edit.text != nil {
			mutations = redishash.AppendSet(mutations, before, name, edit.text)
		}
	}
	state := p.state.See(p.seen)
	state, err := state.ApplyToFields(mutations, temporaryDot(state))
	if err != nil {
		return nil, errorf("%v", err)
	}
	return state.Append(nil), nil
}
