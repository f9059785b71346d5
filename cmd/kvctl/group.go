package main

import (
	"context"
	"errors"

	"github.com/spf13/cobra"

	"example.com/kvstore"
	"example.com/kvstore/cmd/kvctl/internal/records"
)

// A groupFlag is the value of --group. It distinguishes an empty group name from a missing flag, so that --group
// "$UNSET" does not select all keys.
type groupFlag struct {
	kvstore.Group
	given bool
}

func addGroupFlag(cmd *cobra.Command) *groupFlag {
	return addNamedGroupFlag(cmd, "group", "keys are names in this `group`")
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
func hasGroups(ctx context.Context, kv kvstore.KV, level kvstore.Consistency) bool {
	for it, err := range kv.Scan(ctx, level, kvstore.Prefix(groupMarker), kvstore.KeysOnly) {
		if _, _, ok := kvstore.SplitKey(it.Key); ok || (err != nil && !errors.Is(err, kvstore.ErrDataLoss)) {
			return ok
		}
	}
	return false
}
