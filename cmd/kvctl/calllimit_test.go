package main

import (
	"context"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/cmd/kvctl/internal/records"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lock"
)

func TestMaxCallsSetting(t *testing.T) {
	for _, source := range []struct{ args, variables, file string }{
		{args: "--max-calls=N"}, {variables: "KVSTORE_MAX_CALLS=N"}, {file: "max-calls: N"},
	} {
		load := func(t *testing.T, n string) (*config, error) {
			with := strings.NewReplacer("N", n).Replace
			return loaded(t, with(source.args), with(source.variables), with(source.file))
		}
		t.Run("", func(t *testing.T) {
			c, err := load(t, "1024")
			require.NoError(t, err)
			require.Empty(t, c.pendingWarnings)
			require.Equal(t, 1024, c.node.MaxCalls)

			c, err = load(t, "-1")
			if err == nil {
				_, err = kvstore.Open("", &kvstore.Options{MaxCalls: c.node.MaxCalls})
			}
			require.ErrorIs(t, err, kvstore.ErrInvalid)
			require.ErrorContains(t, err, "is -1; use a positive number")
		})
	}
}

// withRefusingNode runs a scenario with a client of one node. The node refuses calls for five seconds after each refuse.
func withRefusingNode(t *testing.T, scenario func(t *testing.T, r *remote, refuse func())) {
	sim.RunWhenReady(t, sim.LimitCalls(1), func(t *testing.T, c *kvtest.Cluster) {
		options := client.Options{SeedsOnly: true, Timeout: 10 * time.Second}
		r := &remote{Client: c.Client(&options, 0), options: options}
		scenario(t, r, func() { time.AfterFunc(5*time.Second, sim.FillCallLimit(c.Node(0).DB())) })
	})
}

func TestBulkCommandsOutlastRefusals(t *testing.T) {
	withRefusingNode(t, func(t *testing.T, r *remote, refuse func()) {
		ctx := context.Background()
		var batch []records.Record
		for i := range 100 {
			batch = append(batch, records.Record{Key: fmt.Sprint("k", i), Value: "v"})
		}
		refuse()
		im := importer{kv: r, out: quiet(), retrier: r.newRetrier(quiet()), keepsSiblings: true}
		require.NoError(t, im.storeBatch(ctx, batch))
		require.Equal(t, 100, im.imported)
		require.Nil(t, im.firstUnconfirmed)

		refuse()
		e := exporter{out: quiet(), items: selectPrefix("k").scan(ctx, r, r, quiet(), kvstore.Default, "")}
		require.NoError(t, e.write(io.Discard))
		require.Equal(t, 100, e.keys)

		refuse()
		items, err := getItems(ctx, r, quiet(), kvstore.Default, []string{"k1", "k2"})
		require.NoError(t, err)
		require.Equal(t, "v", string(items[1].Value))

		_, err = r.Put(ctx, kvstore.Group("g").Key("k"), nil)
		require.NoError(t, err)
		refuse()
		require.True(t, hasGroups(ctx, r, quiet(), kvstore.Default), "a CSV export needs a column for groups")
	})
}

func TestBulkDeleteOutlastsRefusals(t *testing.T) {
	withRefusingNode(t, func(t *testing.T, r *remote, refuse func()) {
		ctx := context.Background()
		l, err := lock.Try(ctx, r.Client, "k/lock", time.Hour)
		require.NoError(t, err)
		defer l.Release(ctx)
		it, err := r.Get(ctx, "k/lock")
		require.NoError(t, err)

		finder := lockFinder{kv: r, retrier: r.newRetrier(quiet())}
		finder.add(it)
		refuse()
		finder.readCandidates(ctx)
		require.Equal(t, 1, finder.locks.Count, "the warning about held locks must survive")

		refuse()
		d := bulkDelete{remote: r, out: quiet(), selected: selectPrefix("k/")}
		require.NoError(t, d.run(ctx, quiet()))
		_, err = r.Get(ctx, "k/lock")
		require.ErrorIs(t, err, kvstore.ErrNotFound)
	})
}
