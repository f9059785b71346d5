package access

import (
	"slices"
	"sort"
	"strings"
)

// A prefixTree is a set of key prefixes, stored as a PATRICIA tree (a compressed trie). However large the set is, a
// lookup compares the key with only one prefix. Every prefix is a leaf, because no prefix in the set starts with
// another. A nil tree is the empty set.
type prefixTree struct {
	// shared is the common start of all prefixes in this subtree. In a leaf it is the whole prefix.
	shared string
	// branches holds the node's children, and branchBytes the byte that leads to each child. For example, the node
	// for {"user/a", "user/b"} has the branch bytes 'a' and 'b'.
	branches    []*prefixTree
	branchBytes []byte
	// longest is the length of the longest prefix in this subtree.
	longest int
}

var allKeys = &prefixTree{}

func newPrefixTree(prefixes []string) *prefixTree {
	return buildPrefixTree(removeRedundantPrefixes(prefixes))
}

// removeRedundantPrefixes returns the prefixes in sorted order, without those that start with another prefix in the list.
func removeRedundantPrefixes(prefixes []string) (kept []string) {
	for _, prefix := range slices.Sorted(slices.Values(prefixes)) {
		if len(kept) == 0 || !strings.HasPrefix(prefix, kept[len(kept)-1]) {
			kept = append(kept, prefix)
		}
	}
	return kept
}

// buildPrefixTree builds a tree from sorted prefixes, none of which may start with another.
func buildPrefixTree(sorted []string) *prefixTree {
	switch len(sorted) {
	case 0:
		return nil
	case 1:
		return &prefixTree{shared: sorted[0], longest: len(sorted[0])}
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
		branch := buildPrefixTree(sorted[:n])
		p.longest = max(p.longest, branch.longest)
		p.branches = append(p.branches, branch)
		p.branchBytes = append(p.branchBytes, sorted[0][at])
		sorted = sorted[n:]
	}
	return p
}

func (p *prefixTree) isLeaf() bool { return p != nil && p.branches == nil }

// subtreeThatMayMatch walks down the tree along name, and returns the subtree where the walk ends, or nil if no branch
// matches. It compares only the bytes at which the tree branches, so the caller must compare the other bytes of
// name.
func (p *prefixTree) subtreeThatMayMatch(name string) *prefixTree {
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
	p = p.subtreeThatMayMatch(name)
	return p.isLeaf() && strings.HasPrefix(name, p.shared)
}

// narrowPrefixToCoveredNames extends prefix as far as possible without excluding any name that the set matches. For example, the
// set {"user/a", "user/b"} narrows "us" to "user/". If the set matches no name with that prefix, it returns prefix
// and false.
func (p *prefixTree) narrowPrefixToCoveredNames(prefix string) (longer string, ok bool) {
	p = p.subtreeThatMayMatch(prefix)
	if p != nil && strings.HasPrefix(p.shared, prefix) {
		return p.shared, true
	}
	return prefix, p.covers(prefix)
}

// overlapsPrefix reports whether the set covers any name that starts with prefix.
func (p *prefixTree) overlapsPrefix(prefix string) bool {
	_, ok := p.narrowPrefixToCoveredNames(prefix)
	return ok
}

// relevantBytes returns the length of the start of name that shows whether the set covers it. That is the matching
// prefix, or else everything up to the first byte that rules all prefixes out. For legibility, the latter extends to the
// next "/" or ":", provided that it gets no longer than the longest prefix.
func (p *prefixTree) relevantBytes(name string) int {
	if p == nil {
		return 0
	}
	if p.covers(name) {
		return len(p.subtreeThatMayMatch(name).shared)
	}
	name = name[:min(len(name), p.longest)]
	matching := sort.Search(len(name), func(i int) bool { return !p.overlapsPrefix(name[:i+1]) })
	return min(matching+max(strings.IndexAny(name[matching:], "/:"), 0)+1, len(name))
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
