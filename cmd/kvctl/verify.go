package main

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"example.com/kvstore"
	"example.com/kvstore/cmd/kvctl/internal/rediscopy"
)

// differenceNames holds the JSON field and the words for each kind of difference.
var differenceNames = [...]struct{ field, text string }{
	rediscopy.OnlyInRedis:     {"only_in_redis", "only in Redis"},
	rediscopy.OnlyInKVStore:   {"only_in_kvstore", "only in kvstore"},
	rediscopy.DifferentType:   {"different_type", "with a different type"},
	rediscopy.DifferentValue:  {"different_value", "with a different value"},
	rediscopy.DifferentExpiry: {"different_expiry", "with a different expiry"},
	rediscopy.NotCompared:     {"not_compared", "not compared, because an import refuses them (its --dry-run says why)"},
}

// addVerifyFlag adds --verify to a command that already has --dry-run.
func addVerifyFlag(cmd *cobra.Command) *bool {
	verify := cmd.Flags().Bool("verify", false, "write nothing, and compare the keys in Redis with those in kvstore")
	cmd.MarkFlagsMutuallyExclusive("verify", "dry-run")
	return verify
}

// A verification implements --verify for import and export.
type verification struct {
	remote *remote
	out    *output
	level  kvstore.Consistency
}

func (v *verification) run(ctx context.Context, connection *redisFlags, url string, o rediscopy.CompareOptions) error {
	server, err := connection.connectAndLimitMemory(ctx, url, v.remote.options.Timeout)
	if err != nil {
		return err
	}
	defer server.Close()
	notes, err := server.CheckReplica(ctx)
	if err != nil {
		return err
	}
	printNotes(v.out, notes)
	if !o.IsExport {
		printNotes(v.out, server.CheckOtherDatabases(ctx))
	}
	selected := selectPrefix(o.Prefix)
	if _, err := selected.checkGrant(ctx, v.remote, v.out); err != nil {
		return err
	}
	o.Limits = highestLimits
	o.Items = v.remote.newRetrier(v.out).scan(ctx, v.remote, v.level, o.Prefix, "")
	o.FindMissing = v.findMissing
	o.Progress = func(side string, keys int) { v.out.printProgress("%d keys of %s compared so far", keys, side) }
	result, err := server.Compare(ctx, o)
	if err != nil {
		return fmt.Errorf("the comparison is incomplete: %w", err)
	}
	if result.Equal+result.Different() == 0 {
		v.out.notef("warning: nothing was compared; check --prefix, --addr and the database in the URL")
		selected.warnIfPattern(v.out)
	}
	return v.report(result)
}

// findMissing returns those of the keys that the cluster does not have.
func (v *verification) findMissing(ctx context.Context, keys []string) ([]string, error) {
	retrier := v.remote.newRetrier(v.out)
	for {
		missing, err := v.tryFindMissing(ctx, keys)
		if !retrier.waitToRetry(ctx, err) {
			return missing, err
		}
	}
}

func (v *verification) tryFindMissing(ctx context.Context, keys []string) (missing []string, _ error) {
	items, err := v.remote.GetMany(ctx, keys, v.level)
	for i, err := range splitBatchError(len(keys), err) {
		switch {
		case keys[i] == "", errors.Is(err, kvstore.ErrKeyTooLarge), err == nil && !items[i].Found():
			missing = append(missing, keys[i])
		case err != nil:
			return nil, err
		}
	}
	return missing, nil
}

// report prints the result, and returns an error if the two sides differ.
func (v *verification) report(result *rediscopy.Comparison) error {
	printNotes(v.out, result.Notes)
	if result.LeftOut > 0 {
		v.out.notef("%s of locks or groups in kvstore are left out, because a copy does not include them", countOf(result.LeftOut, "key"))
	}
	data := jsonObject{"equal": result.Equal, "different": result.Different()}
	text := ""
	for kind, keys := range result.Differences {
		name := differenceNames[kind]
		examples := quoteExampleKeys(keys.Examples)
		data[name.field] = jsonObject{"keys": keys.Count, "examples": nonNilSlice(examples)}
		if keys.Count > 0 {
			text += fmt.Sprintf("%d %s; for example %s\n", keys.Count, name.text, strings.Join(examples, ", "))
		}
	}
	text += fmt.Sprintf("%d equal, %d different", result.Equal, result.Different())
	if err := v.out.printResult(data, text); err != nil || result.Different() == 0 {
		return err
	}
	return exitf(exitDamaged, "Redis and kvstore differ; if a program still writes to either, stop it and compare again")
}
