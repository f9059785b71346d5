package access

import (
	"slices"
	"strings"
)

// prefixTree are a set of them as a PATRICIA tree, so that a verdict compares a name with only one, however
// many a grant has. None begins with another, so each is a leaf. The empty set is nil.
type prefixTree struct {
	shared string // what all of them begin with; in a leaf, the one prefix
	// branches divide the set by the byte that follows shared, and next has that byte for each of them.
	branches    []*prefixTree
	branchBytes []byte
}

var allKeys = &prefixTree{}

func newPrefixTree(given []string) *prefixTree { return buildPrefixTree(minimalPrefixes(given)) }

// minimalPrefixes sorts prefixes, and leaves out those that begin with another.
func minimalPrefixes(given []string) (kept []string) {
	for _, prefix := range slices.Sorted(slices.Values(given)) {
		if len(kept) == 0 || !strings.HasPrefix(prefix, kept[len(kept)-1]) {
			kept = append(kept, prefix)
		}
	}
	return kept
}

// buildPrefixTree takes a result of shortest.
func buildPrefixTree(sorted []string) *prefixTree {
	switch len(sorted) {
	case 0:
		return nil
	case 1:
		return &prefixTree{shared: sorted[0]}
	}
	first := sorted[0]
	last := sorted[len(sorted)-1]
	at := 0
	for first[at] == last[at] {
		at++
	}
	p := &prefixTree{shared: first[:at]}
	for len(sorted) > 0 {
		n := 1
		for n < len(sorted) && sorted[n][at] == sorted[0][at] {
			n++
		}
		p.branches = append(p.branches, buildPrefixTree(sorted[:n]))
		p.branchBytes = append(p.branchBytes, sorted[0][at])
		sorted = sorted[n:]
	}
	return p
}

func (p *prefixTree) isLeaf() bool { return p != nil && p.branches == nil }

// candidateSubtree gives the only part of the set that may cover name, or begin with it. It looks at no bytes but
// those at which the tree branches, so its caller has to compare the others.
func (p *prefixTree) candidateSubtree(name string) *prefixTree {
	for p != nil && !p.isLeaf() && len(name) > len(p.shared) {
		i := slices.Index(p.branchBytes, name[len(p.shared)])
		if i < 0 {
			return nil
		}
		p = p.branches[i]
	}
	return p
}

// covers reports whether name begins with one of the prefixes.
func (p *prefixTree) covers(name string) bool {
	p = p.candidateSubtree(name)
	return p.isLeaf() && strings.HasPrefix(name, p.shared)
}

// narrowPrefix gives what all names begin with that begin with prefix and that they cover. If there are none, it
// is not ok and gives prefix.
func (p *prefixTree) narrowPrefix(prefix string) (longer string, ok bool) {
	p = p.candidateSubtree(prefix)
	if p != nil && strings.HasPrefix(p.shared, prefix) {
		return p.shared, true
	}
	return prefix, p.covers(prefix)
}

// overlapsPrefix reports whether they cover any name that begins with prefix.
func (p *prefixTree) overlapsPrefix(prefix string) bool {
	_, ok := p.narrowPrefix(prefix)
	return ok
}

func (p *prefixTree) coversAll() bool { return p.isLeaf() && p.shared == "" }

func (p *prefixTree) list() (all []string) {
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
