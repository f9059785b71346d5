//go:build dragonboat

package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"maps"
	"slices"
)

// With Dragonboat, each write is a single state machine command, as its users would implement it. Only update needs
// a read followed by a compare-and-set.
var _ service = (*dragonboatNode)(nil)

// A dragonboatCommand is an encoded state machine command: a zero byte, an opcode letter, and length-prefixed
// words, of which the first is the key. The zero byte distinguishes it from the entries of encodeEntry.
type dragonboatCommand []byte

const (
	// commandPut takes one or more pairs of key and value.
	commandPut = 'p'
	// commandSwap takes a key, the old value and the new value. An empty value means that the key is absent.
	commandSwap = 's'
	// commandCount takes a key and a request ID, which may be empty.
	commandCount = 'c'
	commandTouch = 't'
	// commandAdd takes a group's key, a value, and the member names under which to store the value.
	commandAdd = 'a'
	// commandRemove takes a group's key and the name of the member to remove.
	commandRemove = 'r'
)

// newCommand encodes the opcode and key of a command, and reserves capacity for extraBytes of arguments.
func newCommand(letter byte, key string, extraBytes int) dragonboatCommand {
	const lengths = 3 * binary.MaxVarintLen32
	return appendWord(append(make([]byte, 0, 2+lengths+len(key)+extraBytes), 0, letter), key)
}

func appendWord[W string | []byte](c dragonboatCommand, word W) dragonboatCommand {
	return append(binary.AppendUvarint(c, uint64(len(word))), word...)
}

// apply executes a command. It returns 0 if the command's condition is false.
func (s *dragonboatState) apply(c dragonboatCommand, index uint64) (result uint64) {
	rest := c[2:]
	next := func() (word []byte) {
		length, n := binary.Uvarint(rest)
		word = rest[n:][:length]
		rest = rest[n:][length:]
		return word
	}
	switch key := string(next()); c[1] {
	case commandPut:
		s.Values[key] = bytes.Clone(next())
		for len(rest) > 0 {
			key = string(next())
			s.Values[key] = bytes.Clone(next())
		}
	case commandSwap:
		switch old, value := next(), next(); {
		case !bytes.Equal(s.Values[key], old):
			return 0
		case len(value) == 0:
			delete(s.Values, key)
		default:
			s.Values[key] = bytes.Clone(value)
		}
	case commandCount:
		if request := string(next()); request == "" || s.Numbers[request] == 0 {
			s.Numbers[key]++
			s.Numbers[request] = 1
		}
		return s.Numbers[key]
	case commandTouch:
		s.Numbers[key] = index
	case commandAdd:
		if s.Groups[key] == nil {
			s.Groups[key] = map[string][]byte{}
		}
		for value := next(); len(rest) > 0; {
			s.Groups[key][string(next())] = bytes.Clone(value)
		}
	case commandRemove:
		delete(s.Groups[key], string(next()))
	}
	return 1
}

func (n *dragonboatNode) propose(ctx context.Context, c dragonboatCommand) error {
	r, err := n.host.SyncPropose(ctx, n.session, c)
	if err == nil && r.Value == 0 {
		return errConditionFailed
	}
	return err
}

// fetch runs a linearizable query and returns the number of values found. The values are not copied out of the
// state machine, which favours Dragonboat.
func (n *dragonboatNode) fetch(ctx context.Context, query func(*dragonboatState) [][]byte) (int, error) {
	found, err := n.host.SyncRead(ctx, dragonboatShard, query)
	values, _ := found.([][]byte)
	return len(values), err
}

func (n *dragonboatNode) replace(ctx context.Context, key string, old, value []byte) error {
	return n.propose(ctx, appendWord(appendWord(newCommand(commandSwap, key, len(old)+len(value)), old), value))
}

func (n *dragonboatNode) create(ctx context.Context, key string, value []byte) error {
	return n.replace(ctx, key, nil, value)
}

func (n *dragonboatNode) update(ctx context.Context, key string, _ bool) error {
	for {
		old, err := n.get(ctx, key, quorum)
		if err == nil {
			err = n.replace(ctx, key, old, incremented(old))
		}
		if err != errConditionFailed {
			return err
		}
	}
}

func (n *dragonboatNode) touch(ctx context.Context, key string) error {
	return n.propose(ctx, newCommand(commandTouch, key, 0))
}

func (n *dragonboatNode) locker(name string) (func(context.Context) error, error) {
	take := func(ctx context.Context, holder string) error { return n.replace(ctx, name, nil, []byte(holder)) }
	release := func(ctx context.Context, holder string) error { return n.replace(ctx, name, []byte(holder), nil) }
	return pollingLocker(take, release), nil
}

func (n *dragonboatNode) incrementCounter(ctx context.Context, key string) (int64, error) {
	r, err := n.host.SyncPropose(ctx, n.session, appendWord(newCommand(commandCount, key, 0), ""))
	return int64(r.Value), err
}

func (n *dragonboatNode) incrementCounterOnce(ctx context.Context, key, request string) error {
	return n.propose(ctx, appendWord(newCommand(commandCount, key, len(request)), request))
}

func (n *dragonboatNode) add(ctx context.Context, set string, elements ...string) error {
	return n.putGroup(ctx, set, elements, nil)
}

func (n *dragonboatNode) remove(ctx context.Context, set, element string) error {
	return n.propose(ctx, appendWord(newCommand(commandRemove, set, len(element)), element))
}

func (n *dragonboatNode) contains(ctx context.Context, set, element string) (bool, error) {
	found, err := n.fetch(ctx, func(s *dragonboatState) [][]byte {
		if value, ok := s.Groups[set][element]; ok {
			return [][]byte{value}
		}
		return nil
	})
	return found > 0, err
}

func (n *dragonboatNode) putMany(ctx context.Context, keys []string, value []byte) error {
	c := appendWord(newCommand(commandPut, keys[0], len(keys)*(len(keys[0])+len(value)+4)), value)
	for _, key := range keys[1:] {
		c = appendWord(appendWord(c, key), value)
	}
	return n.propose(ctx, c)
}

func (n *dragonboatNode) putGroup(ctx context.Context, group string, names []string, value []byte) error {
	c := appendWord(newCommand(commandAdd, group, len(value)+len(names)*(len(names[0])+1)), value)
	for _, name := range names {
		c = appendWord(c, name)
	}
	return n.propose(ctx, c)
}

func (n *dragonboatNode) getMany(ctx context.Context, keys []string) (int, error) {
	return n.fetch(ctx, func(s *dragonboatState) [][]byte {
		values := make([][]byte, 0, len(keys))
		for _, key := range keys {
			if value, ok := s.Values[key]; ok {
				values = append(values, value)
			}
		}
		return values
	})
}

func (n *dragonboatNode) listGroup(ctx context.Context, group string) (int, error) {
	return n.fetch(ctx, func(s *dragonboatState) [][]byte { return valuesOf(s.Groups[group]) })
}

func (n *dragonboatNode) scan(ctx context.Context) (int, error) {
	return n.fetch(ctx, func(s *dragonboatState) [][]byte { return valuesOf(s.Values) })
}

func valuesOf(m map[string][]byte) [][]byte {
	return slices.AppendSeq(make([][]byte, 0, len(m)), maps.Values(m))
}

func (*dragonboatNode) watch(context.Context, string, func(), func([]byte)) error {
	return errors.ErrUnsupported
}
