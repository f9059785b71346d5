package coord

import (
	"fmt"
	"math/bits"
	"slices"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/replica"
)

// A Level is a consistency level. It has the same numeric values as kvstore.Consistency, which are also sent in
// messages.
type Level uint8

// These are the consistency levels. AtLeast+n requires n owners.
const (
	Default Level = iota
	One
	Quorum
	All
	LocalOne
	LocalQuorum
	EachQuorum
	Strong
	AtLeast Level = 128
)

// String returns the level's name.
func (c Level) String() string {
	names := [...]string{"default", "one", "quorum", "all", "local one", "local quorum", "each quorum", "strong"}
	switch {
	case c == AtLeast+127:
		return "at least 127 or more"
	case c == AtLeast:
		return "at least 0 or less"
	case c > AtLeast:
		return fmt.Sprintf("at least %d", c-AtLeast)
	case int(c) < len(names):
		return names[c]
	}
	return fmt.Sprintf("level %d", uint8(c))
}

// MinRequiredAnswers returns the minimum number of answers that this consistency level requires for a key with the
// given number of owners. It fails if the level is unknown or needs more owners than that.
func (c Level) MinRequiredAnswers(owners int) (int, error) {
	need := 0
	switch {
	case c == One:
		need = 1
	case c == Quorum, c == Strong:
		need = replica.Majority(owners)
	case c == All:
		need = owners
	case c == LocalOne, c == LocalQuorum, c == EachQuorum:
		need = 1 // only a lower bound, since the exact number depends on the owners' data centres
	case c > AtLeast:
		need = int(c - AtLeast)
	}
	switch {
	case need == 0:
		return 0, errs.Invalidf("unknown level %q; use One, Quorum, All, AtLeast(n) with n >= 1, LocalOne, LocalQuorum, EachQuorum or Strong",
			c)
	case need > owners:
		return 0, errs.Invalidf(
			"level %q needs more owners than a key has, which is %d; lower the level, or give the cluster at least %d nodes and as many replicas{ (N)|}",
			c, owners, need)
	}
	return need, nil
}

// requiredAnswers returns the quorum that the level requires among the targets.
func (c Level) requiredAnswers(targets []cluster.Target) (need replica.Need, err error) {
	if !c.countsPerDataCentre() {
		need.Count, err = c.MinRequiredAnswers(len(targets))
		return need, err
	}
	need.Groups, err = c.quorumGroups(targets, 1<<len(targets)-1)
	return need, err
}

// quorumGroups returns the sets of targets from which the level needs answers, each with the required count.
// LocalOne, LocalQuorum and EachQuorum have one set per data centre involved, and other levels have a single set.
// Only the targets in ownerMask are considered.
func (c Level) quorumGroups(targets []cluster.Target, ownerMask uint64) (groups []replica.Group, err error) {
	if !c.countsPerDataCentre() {
		n, err := c.MinRequiredAnswers(bits.OnesCount64(ownerMask))
		return []replica.Group{{Of: ownerMask, Count: n}}, err
	}
	var centres []string
	for i, t := range targets {
		tooFar := c.isLocal() && !t.Near
		if ownerMask>>i&1 == 0 || tooFar {
			continue
		}
		if !slices.Contains(centres, t.Centre) {
			centres = append(centres, t.Centre)
			groups = append(groups, replica.Group{})
		}
		g := &groups[slices.Index(centres, t.Centre)]
		g.Of |= 1 << i
		g.Count = 1
		if c != LocalOne {
			g.Count = replica.Majority(bits.OnesCount64(g.Of))
		}
	}
	if centres == nil {
		return nil, errs.Unavailable
	}
	return groups, nil
}

// NeedsMajority reports whether this consistency level requires at least a majority of the owners. The result for
// the level named One is always false, even if the key has a single owner.
func (c Level) NeedsMajority(owners int) bool {
	if c > AtLeast+1 {
		return int(c-AtLeast) >= replica.Majority(owners)
	}
	return c == Quorum || c == All || c == EachQuorum || c == Strong
}

// MayExceedMajority reports whether there are clusters in which this consistency level needs both a majority and
// further owners.
func (c Level) MayExceedMajority() bool { return c == All || c == EachQuorum || c > AtLeast+2 }

// isLocal reports whether the level counts only the owners in this node's data centre.
func (c Level) isLocal() bool { return c == LocalOne || c == LocalQuorum }

// toleratesLostPaxosPromises reports whether a read at this consistency level trusts an owner that has lost its Paxos
// promises in a crash. That is true of the levels LocalOne and LocalQuorum. Verifying the owner's answer would take
// a Paxos round, which would make these reads depend on other data centres.
func (c Level) toleratesLostPaxosPromises() bool { return c.isLocal() }

// countsPerDataCentre reports whether this consistency level counts answers per data centre, rather than across the
// whole cluster.
func (c Level) countsPerDataCentre() bool { return c.isLocal() || c == EachQuorum }
