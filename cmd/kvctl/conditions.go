package main

import (
	"context"
	"errors"

	"github.com/spf13/cobra"

	"example.com/kvstore"
)

// addIfVersionFlag adds --if-version to cmd. Without the flag the returned option stays nil, which the store
// ignores.
func addIfVersionFlag(cmd *cobra.Command) *kvstore.WriteOption {
	option := new(kvstore.WriteOption)
	cmd.Flags().Var(newFlagWithParser(option, "version", func(s string) (kvstore.WriteOption, error) {
		var v kvstore.Version
		if s == "" || v.UnmarshalText([]byte(s)) != nil {
			return nil, errors.New("use the version that 'get -o json' or 'put -o json' printed")
		}
		return kvstore.IfUnchanged(v), nil
	}), "if-version", "only if the key still has this version, from 'get -o json'; otherwise exit with 6")
	return option
}

// optionIf returns option if wanted is true. Otherwise it returns nil, which the store ignores.
func optionIf(wanted bool, option kvstore.PutOption) kvstore.PutOption {
	if !wanted {
		return nil
	}
	return option
}

// wrapConditionError is like withWriteExitCode, but describes the key's current state if a write's condition failed.
func wrapConditionError(err error, conditional bool) error {
	conflict, ok := errors.AsType[*kvstore.ConflictError](err)
	switch {
	case !ok || !conditional || kvstore.OutcomeOf(err) != kvstore.NotApplied:
		return withWriteExitCode(err)
	case !conflict.Item.Found():
		return exitf(exitConflict, "the condition is false: %s has no value", kvstore.QuoteKey(conflict.Item.Key))
	}
	return exitf(exitConflict, "the condition is false: %s has a value, of version %v",
		kvstore.QuoteKey(conflict.Item.Key), conflict.Item.Version)
}

func touchCommand(out *output) *cobra.Command {
	cmd := &cobra.Command{
		Use: "touch KEY --ttl DURATION", Args: argCountBetween(1, 1), Short: "Set a new TTL on an existing key",
		Example: "  kvctl touch session/7 --ttl 30m",
	}
	ttl := addTTLFlag(cmd, "expire the value this long from now")
	group := addGroupFlag(cmd)
	return withCluster(cmd, out, func(ctx context.Context, r *remote, args []string) error {
		if *ttl == 0 {
			return usagef("give the new time to live as --ttl")
		}
		key := group.key(args[0])
		switch err := r.Touch(ctx, key, *ttl); {
		case errors.Is(err, kvstore.ErrNotFound):
			return exitf(exitNotFound, "key not found: %s", kvstore.QuoteKey(key))
		case err != nil:
			return withWriteExitCode(err)
		}
		return out.printResult(jsonObject{"touched": 1}, "")
	})
}
