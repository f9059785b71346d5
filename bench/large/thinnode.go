package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"slices"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/bench/internal/meter"
	"example.com/kvstore/bench/large/thin"
	"example.com/kvstore/lsm"
)

// A thinNode is a node in this process, with its own thin volume.
type thinNode struct {
	run     *thinRun
	dir     string
	options kvstore.Options
	// volume is replaced at each start, so its counts begin at zero.
	volume *thin.FS
	db     *kvstore.DB // nil while the node is closed
}

func (r *thinRun) newNode(id string) *thinNode {
	log := slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))
	return &thinNode{
		run:     r,
		dir:     filepath.Join(r.work, id),
		options: kvstore.Options{NodeID: id, MemoryBytes: r.memoryMiB << 20, Logger: log.With("node", id)},
	}
}

// mount gives a closed node a new volume with the files that it has.
func (n *thinNode) mount() (err error) {
	r := n.run
	n.volume, err = r.newVolume(n.dir)
	if err == nil && !r.isRealTime {
		n.volume.Device = &thin.Device{BytesPerSecond: r.diskMB * 1e6, OperationsPerSecond: r.diskIOPS, ReadLatency: r.diskLatency}
	}
	return err
}

func (n *thinNode) open() (err error) {
	if n.volume == nil {
		if err := n.mount(); err != nil {
			return err
		}
	}
	o := n.options
	o.FS = n.volume
	n.db, err = kvstore.Open(n.dir, &o)
	return err
}

func (n *thinNode) close() error {
	if n.db == nil {
		return nil
	}
	err := n.db.Close()
	n.db = nil
	n.volume = nil
	return err
}

// adoptImage closes the node and gives it the data of the image. The node keeps its own records, which hold its
// identity, its membership and its horizons.
func (n *thinNode) adoptImage() error {
	if err := n.close(); err != nil {
		return err
	}
	ownDir := n.dir + "-own"
	if err := os.Mkdir(ownDir, 0o700); err != nil {
		return err
	}
	if err := os.Rename(engineDir(n.dir), engineDir(ownDir)); err != nil {
		return err
	}
	if err := linkEngine(engineDir(n.run.dir), engineDir(n.dir)); err != nil {
		return err
	}
	return n.run.withTree(ownDir, func(own *lsm.Tree) error {
		return n.run.withTree(n.dir, func(tree *lsm.Tree) error { return copyRecords(own, tree) })
	})
}

func copyRecords(from, to *lsm.Tree) error {
	var records []lsm.Record
	for r, err := range from.Scan(0, math.MaxUint64) {
		if err != nil {
			return err
		}
		r.Key = slices.Clone(r.Key)
		r.Value = slices.Clone(r.Value)
		records = append(records, r)
	}
	if err := to.RaiseFormatTo(from.Format()); err != nil {
		return err
	}
	return to.ApplySync(records)
}

// linkEngine copies an engine's directory. Tables never change, so they are shared by hard links.
func linkEngine(from, to string) error {
	entries, err := os.ReadDir(from)
	if err != nil {
		return err
	}
	if err := os.Mkdir(to, 0o700); err != nil {
		return err
	}
	for _, entry := range entries {
		source := filepath.Join(from, entry.Name())
		target := filepath.Join(to, entry.Name())
		if filepath.Ext(source) == ".table" {
			err = os.Link(source, target)
		} else if entry.Name() != "reserve" {
			err = copyFile(source, target)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func copyFile(from, to string) error {
	content, err := os.ReadFile(from)
	if err != nil {
		return err
	}
	return os.WriteFile(to, content, 0o600)
}

// measure runs a step and prints its row, followed by what each node has read from and written to its tables.
func (r *thinRun) measure(name string, nodes []*thinNode, step func() (note string, err error)) error {
	for _, n := range nodes {
		n.volume.Reads.Store(0)
		n.volume.ReadBytes.Store(0)
		n.volume.WrittenBytes.Store(0)
	}
	began := time.Now()
	cpu := meter.Self.CPU()
	note, err := step()
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	r.printRow(name, time.Since(began), meter.Self.CPU()-cpu, "%s", note)
	for _, n := range nodes {
		v := n.volume
		fmt.Fprintf(r.out, "    %s: %d reads, %.1f MB read, %.1f MB written\n", n.options.NodeID,
			v.Reads.Load(), float64(v.ReadBytes.Load())/1e6, float64(v.WrittenBytes.Load())/1e6)
	}
	return nil
}

// measureLoneNode opens one node on the image, and measures gets and a checkpoint.
func (r *thinRun) measureLoneNode(ctx context.Context) (err error) {
	n := r.newNode("n1")
	defer func() { err = errors.Join(err, n.close()) }()
	for _, prepare := range []func() error{n.open, n.adoptImage, n.mount} {
		if err := prepare(); err != nil {
			return err
		}
	}
	nodes := []*thinNode{n}
	err = r.measure("Open", nodes, func() (string, error) {
		if err := n.open(); err != nil {
			return "", err
		}
		return describeEngine(n.db.Metrics().Engine), n.db.Ready(ctx)
	})
	if err != nil {
		return err
	}
	for _, name := range []string{"first gets", "further gets"} {
		if err := r.measure(name, nodes, func() (string, error) { return n.getKeys(ctx) }); err != nil {
			return err
		}
	}
	return r.measure("Checkpoint", nodes, func() (string, error) {
		return "", n.db.Checkpoint(ctx, filepath.Join(r.work, "checkpoint"))
	})
}

// getKeys reads and verifies random keys, and describes the cost.
func (n *thinNode) getKeys(ctx context.Context) (note string, err error) {
	r := n.run
	before := n.db.Metrics().Engine
	calls, err := getKeys(ctx, n.db, r.keys, r.valueOf, r.gets)
	if err != nil {
		return "", err
	}
	e := n.db.Metrics().Engine
	reads := e.TableReads - before.TableReads + e.PageReads - before.PageReads
	return fmt.Sprintf("%v, %.2f reads each; indexes and filters: %d MB in memory, %d MB not; peak memory %d MB",
		calls, float64(reads)/float64(r.gets), e.MetadataBytes/1e6, e.LeftOutBytes/1e6, meter.Self.Peak()/1e6), nil
}
