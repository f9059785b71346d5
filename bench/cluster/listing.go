package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"
	"strings"
	"time"

	"example.com/kvstore/bench/internal/meter"
)

// This file measures how long it takes to list a group, in stores of different sizes.

const listedGroups, groupKeys = 200, 50

// A lister is a node that can list keys which belong together.
type lister interface {
	keyInGroup(group, name string) string
	// list reads the values of a group as a get at quorum would, and gives their number.
	list(ctx context.Context, group string) (int, error)
}

func groupName(i int) string { return fmt.Sprintf("sessions/%04d", i) }

func (c *child) fillGroups(ctx context.Context) error {
	for g := range listedGroups {
		keys, values := make([]string, groupKeys), make([][]byte, groupKeys)
		for i := range keys {
			keys[i], values[i] = c.node.(lister).keyInGroup(groupName(g), keyName(i)), c.value(nil, g*groupKeys+i)
		}
		if err := c.node.fill(ctx, keys, values); err != nil {
			return err
		}
	}
	return nil
}

// listGroups lists one group after the other, and counts those from From on.
func (c *child) listGroups(ctx context.Context, t *tally) error {
	for start := time.Now(); start.Before(c.Until) || t.Count() == 0; start = time.Now() {
		n, err := c.node.(lister).list(ctx, groupName(rand.IntN(listedGroups)))
		if err != nil {
			return err
		} else if n != groupKeys {
			return fmt.Errorf("a group of %d keys was listed with %d", groupKeys, n)
		}
		if start.After(c.From) {
			t.Add(time.Since(start))
		}
	}
	return nil
}

// A listing is one round of one system at one size.
type listing struct {
	Round  int     `json:"round"`
	System string  `json:"system"`
	Keys   int     `json:"keys"` // beside those of the groups
	P50    float64 `json:"p50_us"`
	P99    float64 `json:"p99_us"`
}

// measureListings keeps a cluster of kvstore for each size, and one of etcd, if it is compiled in, for
// the first size. They take turns.
func measureListings(ctx context.Context, o options) (results []listing, err error) {
	var cells []listing
	for size := range strings.SplitSeq(o.list, ",") {
		keys, err := strconv.Atoi(size)
		if err != nil || keys < 1 || o.rounds < 1 || o.valueBytes < 16 {
			return nil, errors.New("-list takes numbers of keys, such as 100000,10000000, a round, and values of 16 bytes")
		}
		cells = append(cells, listing{System: "kvstore", Keys: keys})
	}
	if _, ok := systems["etcd"]; ok {
		cells = append(cells, listing{System: "etcd", Keys: cells[0].Keys})
	}
	dir, err := os.MkdirTemp(o.dir, "kvstore-bench-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	clusters := make([]cluster, len(cells))
	for i, cell := range cells {
		defer clusters[i].kill()
		if err := clusters[i].startListing(ctx, o, cell, fmt.Sprint(dir, "/", i)); err != nil {
			return nil, err
		}
	}
	for round := range o.rounds {
		for turn := range cells {
			i, from := (round+turn)%len(cells), time.Now().Add(o.warm)
			caller := cluster{nodes: clusters[i].nodes[:1]}
			answers, err := caller.all(func(int) command { return command{Do: "list", From: from, Until: from.Add(o.time)} })
			if err != nil {
				return nil, err
			}
			r, t := cells[i], &answers[0].Tally
			r.Round, r.P50, r.P99 = round+1, t.Micros(0.5), t.Micros(0.99)
			results = append(results, r)
		}
	}
	return results, nil
}

// startListing stores the groups first, so that in a large store they lie deep in its tables.
func (c *cluster) startListing(ctx context.Context, o options, cell listing, dir string) error {
	o.keys = cell.Keys
	err := c.start(ctx, o, cell.System, syncedPuts, dir)
	for _, step := range []string{"groups", "fill"} {
		if err == nil {
			_, err = tell(c.nodes[:1], step)
		}
	}
	return err
}

func tabulateListings(o options, results []listing) string {
	t := meter.NewTable("system", "among keys", "p50, us", "p99, us")
	for _, rounds := range meter.GroupBy(results, func(r listing) string { return fmt.Sprintln(r.System, r.Keys) }) {
		var p50, p99 []float64
		for _, r := range rounds {
			p50, p99 = append(p50, r.P50), append(p99, r.P99)
		}
		t.Add(rounds[0].System, fmt.Sprint(rounds[0].Keys), meter.Ranged(p50), meter.Ranged(p99))
	}
	return fmt.Sprintf("%d nodes, N=3, one caller, groups of %d keys, values %d B, %d rounds of %v.\n\n%v", o.nodes, groupKeys, o.valueBytes, o.rounds, o.time, t)
}
