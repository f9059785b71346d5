package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"
)

// A dataset is the directories of three nodes that were loaded and closed.
type dataset struct {
	dir              string
	addrs            []string // of them, and of a fourth
	keys, valueBytes int
}

// A trial is a running cluster. After its first error it does nothing more; end and kill give that error.
type trial struct {
	dataset
	ctx   context.Context
	nodes []*process
	err   error
}

// open starts three nodes in the dataset's directories.
func (d dataset) open(ctx context.Context) *trial {
	t := &trial{dataset: d, ctx: ctx}
	for range 3 {
		t.add(0)
	}
	t.ask(t.nodes, order{Do: "ready"})
	return t
}

// try runs f on a cluster of its own: a copy of the dataset, or an empty one if that has no files yet.
func (d dataset) try(ctx context.Context, f func(*trial)) error {
	from := d.dir
	d.dir += "-trial"
	defer os.RemoveAll(d.dir)
	if err := cloneDir(from, d.dir); err != nil {
		return err
	}
	t := d.open(ctx)
	f(t)
	return t.kill()
}

func (t *trial) kill() error {
	(&cluster{nodes: t.nodes}).kill()
	return t.err
}

// end closes the nodes.
func (t *trial) end() error {
	if t.err != nil {
		return t.kill()
	}
	return (&cluster{nodes: t.nodes}).close()
}

// add starts another node. Its moves have at most that rate, unless it is 0.
func (t *trial) add(moveRate int64) {
	id := nodeID(len(t.nodes))
	c := nodeConfig{ID: id, Dir: filepath.Join(t.dir, id), Listen: t.addrs[len(t.nodes)], Seeds: t.addrs[:3],
		Keys: t.keys, ValueBytes: t.valueBytes, Moves: true, MoveRate: moveRate}
	if len(t.nodes) < 3 {
		c.Expect = 3
	}
	p, err := startNode(t.ctx, c)
	if err != nil {
		p = &process{config: c}
	}
	t.nodes, t.err = append(t.nodes, p), cmp.Or(t.err, err)
}

// ask gives some nodes an order at once. They share its keys, callers and rate.
func (t *trial) ask(nodes []*process, o order) []report {
	o.Callers, o.Rate = o.Callers/len(nodes), o.Rate/float64(len(nodes))
	for i := 0; i < len(nodes) && t.err == nil; i++ {
		o.Share = share{i, len(nodes)}
		t.err = nodes[i].enc.Encode(o)
	}
	reports := make([]report, len(nodes))
	for i := 0; i < len(nodes) && t.err == nil; i++ {
		if t.err = nodes[i].answers.Decode(&reports[i]); reports[i].Error != "" {
			t.err = fmt.Errorf("%s: %s: %s", nodes[i].config.ID, o.Do, reports[i].Error)
		}
	}
	return reports
}

// lap waits for d, and gives what the clients saw since the last lap.
func (t *trial) lap(nodes []*process, d time.Duration) *lap {
	if t.err == nil {
		time.Sleep(d)
	}
	return sumLaps(t.ask(nodes, order{Do: "lap"}))
}

func sumLaps(reports []report) *lap {
	var sum lap
	for i := range reports {
		sum.merge(&reports[i].Lap)
	}
	return &sum
}

// join starts the fourth node, and gives its report and the time until it owned its share. With
// a directory, all nodes write CPU profiles there.
func (t *trial) join(profiles string) (report, time.Duration) {
	began := time.Now()
	t.add(0)
	if profiles != "" {
		for i, p := range t.nodes {
			name := fmt.Sprintf("%dB-%s-%s.prof", t.valueBytes, p.config.ID, began.Format("150405.0"))
			t.ask(t.nodes[i:i+1], order{Do: "profile", Name: filepath.Join(profiles, name)})
		}
		defer t.ask(t.nodes, order{Do: "profile"})
	}
	return t.ask(t.nodes[3:], order{Do: "joined", Name: "n4"})[0], time.Since(began)
}
