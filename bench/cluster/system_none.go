package main

import (
	"context"
	"strconv"
	"strings"
)

// emptySystem stores nothing, so its rate is the limit that the benchmark itself sets.
const emptySystem = "no-store"

func init() {
	systems[emptySystem] = system{open: func(c nodeConfig) (node, error) {
		return emptyNode{newData(c.Keys, c.ValueBytes)}, nil
	}}
}

// An emptyNode discards writes. It computes the value of each key, so that callers can check it like any other.
type emptyNode struct{ data *data }

func (n emptyNode) get(_ context.Context, key string, _ level) ([]byte, error) {
	i, err := strconv.Atoi(strings.TrimPrefix(key, "key-"))
	if err != nil {
		return nil, errMissing
	}
	return n.data.value(make([]byte, n.data.valueBytes), i), nil
}

func (emptyNode) put(context.Context, string, []byte, level) error { return nil }
func (emptyNode) fill(context.Context, []string, [][]byte) error   { return nil }
func (emptyNode) ready(context.Context) error                      { return nil }
func (emptyNode) isLeader() bool                                   { return true }
