package main

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"example.com/kvstore"
	"example.com/kvstore/cmd/kvctl/internal/records"
	"example.com/kvstore/internal/base/group"
)

// A groupFlag is the value of --group. It distinguishes an empty group name from a missing flag, so that --group
// "$UNSET" does not select all keys.
type groupFlag struct {
	kvstore.Group
	given bool
}

func addGroupFlag(cmd *cobra.Command) *groupFlag {
	return addNamedGroupFlag(cmd, "group", "treat keys as names in this `group`")
}

func addNamedGroupFlag(cmd *cobra.Command, name, usage string) *groupFlag {
	g := new(groupFlag)
	cmd.Flags().Var(newFlagWithParser(g, "group", func(s string) (groupFlag, error) { return groupFlag{kvstore.Group(s), true}, nil }),
		name, usage)
	return g
}

// key returns the full key for a command-line argument, which is a name within the group if --group is given.
func (g *groupFlag) key(name string) string {
	if !g.given {
		return name
	}
	return g.Key(name)
}

// displayKey formats a key for a listing. It includes the key's group unless --group is given.
func (g *groupFlag) displayKey(key string) string {
	switch _, name, ok := kvstore.SplitKey(key); {
	case !ok:
		return quoteIfNeeded(key)
	case g.given:
		return quoteIfNeeded(name)
	}
	return kvstore.QuoteKey(key)
}

// keyToJSON returns a key and its group as printed by -o json.
func keyToJSON(key string) records.Object {
	named := records.Record{Key: key}.JSONObject()
	return records.Object{Group: named.Group, Key: named.Key}
}

// hasGroups reports whether any key belongs to a group. Errors are left for the caller's own scan to report.
func hasGroups(ctx context.Context, r *remote, out *output, level kvstore.Consistency) bool {
	for it, err := range r.newRetrier(out).scan(ctx, r, level, groupMarker, "", kvstore.KeysOnly) {
		if _, _, ok := kvstore.SplitKey(it.Key); ok || (err != nil && !errors.Is(err, kvstore.ErrDataLoss)) {
			return ok
		}
	}
	return false
}

// groupExists reports whether the group has a key that the client can read.
func groupExists(ctx context.Context, kv kvstore.KV, g kvstore.Group, level kvstore.Consistency) bool {
	for _, err := range kv.Scan(ctx, g, level, kvstore.KeysOnly) {
		return err == nil
	}
	return false
}

// A keyCount counts keys and their groups. The keys must arrive in scan order, in which only the groups of one hash
// range can interleave, so it need not remember all groups.
type keyCount struct {
	keys, groups  int
	rangeStart    uint64
	groupsOfRange []kvstore.Group
}

func (c *keyCount) add(key string) {
	c.keys++
	g, _, inGroup := kvstore.SplitKey(key)
	if !inGroup || slices.Contains(c.groupsOfRange, g) {
		return
	}
	if start, _ := group.TokenRange(group.Prefix(string(g))); start != c.rangeStart {
		c.rangeStart = start
		c.groupsOfRange = nil
	}
	c.groupsOfRange = append(c.groupsOfRange, g)
	c.groups++
}

func (c keyCount) String() string {
	return countOf(c.keys, "key") + " in " + countOf(c.groups, "group")
}

// printIfGrouped prints the counts if any key is in a group. They go to stderr, because scripts parse the totals.
func (c keyCount) printIfGrouped(out *output) {
	if c.groups > 0 {
		out.printToStderr(jsonObject{"keys": c.keys, "groups": c.groups}, c.String())
	}
}

// countOf returns a number with its noun, such as "1 key" or "2 keys".
func countOf(n int, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return fmt.Sprintf("%d %s", n, noun)
}
