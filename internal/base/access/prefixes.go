package access

import (
	"slices"
	"strings"
)

// prefixes are a set of them as a PATRICIA tree, so that a verdict compares a name with only one, however
// many a grant has. None begins with another, so each is a leaf. The empty set is nil.
type prefixes struct {
	shared string // what all of them begin with; in a leaf, the one prefix
	// branches divide the set by the byte that follows shared, and next has that byte for each of them.
	branches []*prefixes
	next     []byte
}

var everything = &prefixes{}

func newPrefixes(given []string) *prefixes { return treeOf(shortest(given)) }

// shortest sorts prefixes, and leaves out those that begin with another.
func shortest(given []string) (kept []string) {
	for _, prefix := range slices.Sorted(slices.Values(given)) {
		if len(kept) == 0 || !strings.HasPrefix(prefix, kept[len(kept)-1]) {
			kept = append(kept, prefix)
		}
	}
	return kept
}

// treeOf takes a result of shortest.
func treeOf(sorted []string) *prefixes {
	switch len(sorted) {
	case 0:
		return nil
	case 1:
		return &prefixes{shared: sorted[0]}
	}
	first := sorted[0]
	last := sorted[len(sorted)-1]
	at := 0
	for first[at] == last[at] {
		at++
	}
	p := &prefixes{shared: first[:at]}
	for len(sorted) > 0 {
		n := 1
		for n < len(sorted) && sorted[n][at] == sorted[0][at] {
			n++
		}
		p.branches = append(p.branches, treeOf(sorted[:n]))
		p.next = append(p.next, sorted[0][at])
		sorted = sorted[n:]
	}
	return p
}

func (p *prefixes) isLeaf() bool { return p != nil && p.branches == nil }

// nearest gives the only part of the set that may cover name, or begin with it. It looks at no bytes but
// those at which the tree branches, so its caller has to compare the others.
func (p *prefixes) nearest(name string) *prefixes {
	for p != nil && !p.isLeaf() && len(name) > len(p.shared) {
		i := slices.Index(p.next, name[len(p.shared)])
		if i < 0 {
			return nil
		}
		p = p.branches[i]
	}
	return p
}

// cover reports whether name begins with one of the prefixes.
func (p *prefixes) cover(name string) bool {
	p = p.nearest(name)
	return p.isLeaf() && strings.HasPrefix(name, p.shared)
}

// narrow gives what all names begin with that begin with prefix and that they cover. If there are none, it
// is not ok and gives prefix.
func (p *prefixes) narrow(prefix string) (longer string, ok bool) {
	p = p.nearest(prefix)
	if p != nil && strings.HasPrefix(p.shared, prefix) {
		return p.shared, true
	}
	return prefix, p.cover(prefix)
}

// meet reports whether they cover any name that begins with prefix.
func (p *prefixes) meet(prefix string) bool {
	_, ok := p.narrow(prefix)
	return ok
}

func (p *prefixes) coverAll() bool { return p.isLeaf() && p.shared == "" }

func (p *prefixes) list() (all []string) {
	switch {
	case p == nil:
		return nil
	case p.isLeaf():
		return []string{p.shared}
	}
	for _, b := range p.branches {
		all = append(all, b.list()...)
	}
	return all
}
