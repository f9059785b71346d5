package main

import (
	"context"
	"errors"

	"github.com/spf13/cobra"

	"example.com/kvstore"
)

// A groupFlag names a group. Any text does, so "" from a variable that is not set never stands for
// all keys.
type groupFlag struct {
	kvstore.Group
	given bool
}

func addGroupFlag(cmd *cobra.Command) *groupFlag {
	return addNamedGroupFlag(cmd, "group", "keys are names in this `group`")
}

func addNamedGroupFlag(cmd *cobra.Command, name, usage string) *groupFlag {
	g := new(groupFlag)
	cmd.Flags().Var(newParsedFlag(g, "group", func(s string) (groupFlag, error) { return groupFlag{kvstore.Group(s), true}, nil }), name, usage)
	return g
}

// key gives the key that an argument stands for.
func (g *groupFlag) key(name string) string {
	if !g.given {
		return name
	}
	return g.Key(name)
}

// displayKey gives a key for a list: with its group, unless the flag has named that.
func (g *groupFlag) displayKey(key string) string {
	switch _, name, ok := kvstore.SplitKey(key); {
	case !ok:
		return quoteIfNeeded(key)
	case g.given:
		return quoteIfNeeded(name)
	}
	return kvstore.QuoteKey(key)
}

// scanPrefix gives what the keys of a scan begin with.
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

// hasGroups looks for a key that is in a group. All of those begin with the byte 0xff. A failure is
// left for the scan that follows to report.
func hasGroups(ctx context.Context, kv kvstore.KV, level kvstore.Consistency) bool {
	for it, err := range kv.Scan(ctx, level, kvstore.Prefix("\xff"), kvstore.KeysOnly) {
		if _, _, ok := kvstore.SplitKey(it.Key); ok || (err != nil && !errors.Is(err, kvstore.ErrDataLoss)) {
			return ok
		}
	}
	return false
}
