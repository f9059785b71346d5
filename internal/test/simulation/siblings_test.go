//go:build system || invariants

package simulation

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"example.com/kvstore"
)

// siblingCalls are the calls on a key with causal writes, whose concurrent values coexist until a writer has seen
// them.
var siblingCalls = []call{
	{"read siblings", siblings, readSiblings},
	{"causal put", siblings, causalWrite(false)},
	{"causal put", siblings, causalWrite(false)},
	{"causal delete", siblings, causalWrite(true)},
	{"merge siblings", siblings, mergeSiblings},
}

// A basis is a version and the values that it covers. A write that replaces the version must remove the values that
// were read. The other values come from the caller's chain of puts, and may survive if the coordinator has not
// received them yet.
type basis struct {
	version      kvstore.Version
	values, read amounts
}

// valuesOf counts how often each value occurs in an item.
func valuesOf(it kvstore.Item) amounts {
	all := amounts{}
	for _, sibling := range it.Siblings() {
		all[string(sibling.Value)]++
	}
	if it.Found() && len(all) == 0 {
		all[string(it.Value)] = 1
	}
	return all
}

func (c *caller) keepBasis(k *key, b basis) {
	c.s.mu.Lock()
	defer c.s.mu.Unlock()
	k.bases = append(k.bases, b)
}

// readSiblings reads the key and saves the version for later writes. A read below a majority is saved only for a
// key with weak writes: it may return the value of a ballot that later loses, and replacing such a value has no
// guarantees.
func readSiblings(ctx context.Context, c *caller, o *op) error {
	it, err := c.kv.Get(ctx, o.key.name, o.level)
	if err != nil && !errors.Is(err, kvstore.ErrNotFound) {
		return err
	}
	o.saw = c.see(o, it)
	if o.majority() || o.key.loose {
		c.keepBasis(o.key, basis{it.Version, o.saw.amounts, o.saw.amounts})
	}
	return nil
}

// causalWrite returns a put or delete that replaces the values seen by a recent call, if there is one.
func causalWrite(deletes bool) func(context.Context, *caller, *op) error {
	return func(ctx context.Context, c *caller, o *op) error {
		seen, known := recent(c, &o.key.bases)
		if deletes && !known {
			return readSiblings(ctx, c, o)
		}
		w, level := write{over: &sight{amounts: seen.read}, mayReplace: seen.values}, o.notStrong().writeLevel()
		if deletes {
			o.writes = []write{w}
			return c.kv.Delete(ctx, o.key.name, kvstore.Replaces(seen.version), level, c.drawSloppy(o))
		}
		w.value = o.value()
		o.writes = []write{w}
		v, err := c.kv.Put(ctx, o.key.name, []byte(w.value), kvstore.Replaces(seen.version), level, c.drawSloppy(o))
		if err == nil {
			values := amounts{w.value: 1}
			maps.Copy(values, seen.values)
			c.keepBasis(o.key, basis{v, values, seen.read})
		}
		return err
	}
}

// mergeSiblings replaces all siblings with one value by an Update. It only reads a key that allows weak writes,
// because the Update could supersede such a write without seeing it.
func mergeSiblings(ctx context.Context, c *caller, o *op) error {
	if o.key.loose {
		o.name = "read siblings"
		return readSiblings(ctx, c, o)
	}
	_, err := c.kv.Update(ctx, o.key.name, func(it kvstore.Item) ([]byte, error) {
		seen := c.see(o, it)
		w := write{over: seen, mayReplace: seen.amounts, value: o.value()}
		o.writes = append(o.writes, w)
		return []byte(w.value), nil
	}, o.writeLevel())
	return err
}

// onlySeenValuesGo checks that each value is present exactly once, until a write whose author had seen it removes
// it permanently.
func onlySeenValuesGo(s *sim, ops []*op, broken func(*op, string)) {
	writers, replacers := writersOf(ops), map[string][]*op{}
	for _, o := range ops {
		for _, w := range o.effective() {
			for value := range w.mayReplace {
				replacers[value] = append(replacers[value], o)
			}
		}
	}
	for _, read := range ops {
		if read.saw == nil {
			continue
		}
		for _, value := range slices.Sorted(maps.Keys(read.saw.amounts)) {
			i := slices.IndexFunc(replacers[value], func(o *op) bool {
				replaced := s.mustSee(read, o) && o.effective()[0].over.amounts[value] > 0
				return replaced && (writers[value] == nil || !s.mayStayAsSibling(ops, writers[value], o, read))
			})
			switch w := writers[value]; {
			case w == nil || w.start > read.end || !w.mayAct():
				broken(read, fmt.Sprintf("%s is of no write that can have taken effect: %v", value, w))
			case read.saw.amounts[value] > 1:
				broken(read, value+" is there twice")
			case i >= 0:
				broken(read, fmt.Sprintf("it finds %s, in spite of\n%v\n", value, replacers[value][i]))
			}
		}
		for _, o := range ops {
			if len(o.writes) == 0 || !s.mustSee(read, o) {
				continue
			}
			value := o.effective()[0].value
			replaced := slices.ContainsFunc(replacers[value], func(r *op) bool { return r.start <= read.end })
			if value != "" && read.saw.amounts[value] == 0 && !replaced {
				broken(read, fmt.Sprintf("it lacks %s, which nobody has replaced:\n%v\n", value, o))
			}
		}
	}
}
