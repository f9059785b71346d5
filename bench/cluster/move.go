package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
)

// moveParts are what -move measures. Each begins with three nodes, which a fourth joins.
//
//	fresh  the rate of the move and what it costs, right after loading; once
//	rate   the same with all data behind the horizon
//	p99    what clients at half load feel of it
//	held   the same while the move stands still: the cost of the joint quorums alone
//	loss   under load, and then a node is killed and removed; once
var moveParts = []string{"fresh", "rate", "p99", "held", "loss"}

// largerBy is how many times the bytes of the first dataset those with other values have.
const largerBy = 5

// moves is one run of -move.
type moves struct {
	options
	ctx      context.Context
	parts    []string
	sets     []dataset // the first has -keys and -value
	halfLoad float64   // calls a second
	figures  figures
}

func measureMoves(ctx context.Context, o options) (lines []any, table string, err error) {
	m := &moves{options: o, ctx: ctx, parts: strings.Split(o.move, ",")}
	if o.move == "all" {
		m.parts = moveParts
	}
	for _, part := range m.parts {
		if !slices.Contains(moveParts, part) {
			return nil, "", fmt.Errorf("no part %q; there are %s", part, strings.Join(moveParts, ", "))
		}
	}
	if o.nodes != 3 || o.callers < 3 || o.keys < openCallers*o.callers || o.valueBytes < 16 || o.rounds < 1 {
		return nil, "", fmt.Errorf("a move takes 3 nodes, a caller for each, %d keys for each caller, and values of 16 bytes", openCallers)
	}
	if m.dir, err = os.MkdirTemp(o.dir, "kvstore-bench-"); err != nil {
		return nil, "", err
	}
	defer os.RemoveAll(m.dir)
	if err = m.plan(); err == nil {
		err = m.run()
	}
	if err != nil {
		fmt.Fprint(os.Stderr, "so far, of which the last round is void:\n", m.figures.tabulate())
	}
	for _, f := range m.figures {
		lines = append(lines, f)
	}
	return lines, m.figures.tabulate(), err
}

func (m *moves) wants(parts ...string) bool {
	return slices.ContainsFunc(parts, func(p string) bool { return slices.Contains(m.parts, p) })
}

// plan makes the datasets, still empty.
func (m *moves) plan() error {
	m.sets = []dataset{{keys: m.keys, valueBytes: m.valueBytes}}
	if m.moveValues != "" && m.wants("fresh", "rate") {
		for text := range strings.SplitSeq(m.moveValues, ",") {
			size, err := strconv.Atoi(text)
			if err != nil || size < 16 {
				return fmt.Errorf("-move-values has %q; values have at least 16 bytes", text)
			}
			m.sets = append(m.sets, dataset{keys: max(1, largerBy*m.keys*m.valueBytes/size), valueBytes: size})
		}
	}
	addrs, err := freeAddrs(4 * len(m.sets))
	for i := 0; i < len(m.sets) && err == nil; i++ {
		m.sets[i].addrs = addrs[4*i:][:4]
		m.sets[i].dir, err = os.MkdirTemp(m.dir, "")
	}
	return err
}

func (m *moves) run() (err error) {
	try := func(sets []dataset, f func(*trial), parts ...string) {
		for i := 0; i < len(sets) && err == nil && m.wants(parts...); i++ {
			err = sets[i].try(m.ctx, f)
		}
	}
	if try(m.sets, m.fresh, "fresh"); err == nil && m.wants(moveParts[1:]...) {
		err = m.load()
	}
	for range m.rounds {
		try(m.sets, m.atRest, "rate")
	}
	try(m.sets[:1], m.saturate, "p99", "held", "loss")
	for range m.rounds {
		try(m.sets[:1], m.felt, "p99")
		try(m.sets[:1], m.held, "held")
	}
	try(m.sets[:1], m.loss, "loss")
	return err
}

// load fills the datasets and brings them behind the horizon: the first round after a start does that.
func (m *moves) load() (err error) {
	for _, d := range m.sets {
		t := d.open(m.ctx)
		t.ask(t.nodes, order{Do: "fill"})
		err = cmp.Or(err, t.end())
	}
	if err != nil || !m.wants("rate", "p99", "held") {
		return err
	}
	var all []*trial
	for _, d := range m.sets {
		all = append(all, d.open(m.ctx))
	}
	for _, t := range all {
		t.ask(t.nodes, order{Do: "horizon"})
		err = errors.Join(err, t.end())
	}
	return err
}
