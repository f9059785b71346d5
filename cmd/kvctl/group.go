package main

import (
	"context"
	"errors"

	"github.com/spf13/cobra"

	"example.com/kvstore"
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
	cmd.Flags().Var(newParsedFlag(g, "group", func(s string) (groupFlag, error) { return groupFlag{kvstore.Group(s), true}, nil }),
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

// scanPrefix returns the key prefix to scan: the group's prefix if --group is given, and prefix otherwise.
func (g *groupFlag) scanPrefix(prefix string) (string, error) {
	switch {
	case !g.given:
		return prefix, nil
	case prefix != "":
		return "", usagef("give --group or a prefix, not both")
	}
	call, err := kvstore.CallOf([]kvstore.ScanOption{g.Group})
	return call.Prefix, err
}

// hasGroups reports whether any key belongs to a group. Such keys start with the byte 0xff. Errors are left for the
// caller's own scan to report.
func hasGroups(ctx context.Context, kv kvstore.KV, level kvstore.Consistency) bool {
	for it, err := range kv.Scan(ctx, level, kvstore.Prefix("\xff"), kvstore.KeysOnly) {
		if _, _, ok := kvstore.SplitKey(it.Key); ok || (err != nil && !errors.Is(err, kvstore.ErrDataLoss)) {
			return ok
		}
	}
	return false
}
