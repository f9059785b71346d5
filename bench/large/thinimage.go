package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"time"

	"example.com/kvstore/bench/internal/meter"
	"example.com/kvstore/bench/large/thin"
	"example.com/kvstore/lsm"
	"example.com/kvstore/vclock"
)

// This file writes the image, a closed engine on the thin volume whose tables the nodes of all trials share.

const (
	overwriteBatchBytes = 1 << 20
	// rowsPerPass is the number of rows that are printed while as much is overwritten as the image holds.
	rowsPerPass = 4
)

// imageTime precedes the start of simulated time, so that an image serves both real and simulated clocks.
var imageTime = time.Date(1999, 12, 1, 0, 0, 0, 0, time.UTC)

// An imageInfo describes a complete image.
type imageInfo struct {
	Keys, ValueBytes int
	// Batches counts the batches of overwrites so far.
	Batches int
}

func (r *thinRun) imageFile() string    { return filepath.Join(r.dir, "image.json") }
func (r *thinRun) valueOf(i int) []byte { return thin.Value(uint64(i), r.value) }
func (r *thinRun) liveBytes() float64   { return float64(r.keys) * float64(keyBytes+r.value) }

func engineDir(dir string) string { return filepath.Join(dir, "data") }

func (r *thinRun) loadImage() error {
	text, err := os.ReadFile(r.imageFile())
	if err != nil {
		return fmt.Errorf("%w; run thin fill first", err)
	}
	var info imageInfo
	if err := json.Unmarshal(text, &info); err != nil {
		return err
	}
	r.keys = info.Keys
	r.value = info.ValueBytes
	r.batches = info.Batches
	return nil
}

func (r *thinRun) saveImage() error {
	text, err := json.Marshal(imageInfo{Keys: r.keys, ValueBytes: r.value, Batches: r.batches})
	if err != nil {
		return err
	}
	return os.WriteFile(r.imageFile(), text, 0o644)
}

func (r *thinRun) newVolume(dir string) (*thin.FS, error) {
	return thin.New(int64(r.volumeGB*1e9), engineDir(dir))
}

// withTree opens the engine below dir without a node, calls use, and closes the engine.
func (r *thinRun) withTree(dir string, use func(*lsm.Tree) error) error {
	volume, err := r.newVolume(dir)
	if err != nil {
		return err
	}
	tree, err := lsm.Open(engineDir(dir), &lsm.Options{
		FS:      volume,
		Horizon: func(uint64) vclock.Dot { return vclock.Dot{} },
		// No value compresses, so an attempt would only cost time.
		Compression: lsm.NoCompression,
	})
	if err != nil {
		return err
	}
	err = use(tree)
	return errors.Join(err, tree.Close())
}

// fillImage writes the image as a fully compacted tree.
func (r *thinRun) fillImage(ctx context.Context) error {
	if _, err := os.Stat(engineDir(r.dir)); err == nil {
		return fmt.Errorf("%s already has data; delete it or name another directory", r.dir)
	}
	began := time.Now()
	cpu := meter.Self.CPU()
	err := r.withTree(r.dir, func(tree *lsm.Tree) error {
		err := tree.Ingest(sortedRecords(ctx, 0, r.keys, r.valueOf, vclock.NewStamp(imageTime)))
		if err := errors.Join(err, ctx.Err()); err != nil {
			return err
		}
		r.printRow("fill", time.Since(began), meter.Self.CPU()-cpu, "%s", describeEngine(tree.Metrics()))
		return nil
	})
	if err != nil {
		return err
	}
	return r.saveImage()
}

// overwriteImage writes r.gb to random keys of the image, and prints the write amplification and space as it goes.
func (r *thinRun) overwriteImage(ctx context.Context) error {
	rowGB := r.liveBytes() / rowsPerPass / 1e9
	err := r.withTree(r.dir, func(tree *lsm.Tree) error {
		for doneGB := 0.0; doneGB < r.gb; doneGB += rowGB {
			nextGB := min(doneGB+rowGB, r.gb)
			if err := r.measureOverwrites(ctx, tree, fmt.Sprintf("to %.2f GB", nextGB), nextGB-doneGB); err != nil {
				return err
			}
		}
		// Otherwise every node that adopts the image would begin with this work.
		if err := tree.Flush(); err != nil {
			return err
		}
		return r.await(ctx, pollEvery, func() error {
			if tree.Metrics().DebtBytes > 0 {
				return errors.New("compactions are due")
			}
			return nil
		})
	})
	return errors.Join(err, r.saveImage())
}

// measureOverwrites overwrites gb, and prints one row.
func (r *thinRun) measureOverwrites(ctx context.Context, tree *lsm.Tree, name string, gb float64) error {
	began := time.Now()
	cpu := meter.Self.CPU()
	before := tree.Metrics()
	var written, peakBytes uint64
	for written < uint64(gb*1e9) {
		if err := ctx.Err(); err != nil {
			return err
		}
		batch := r.nextBatch()
		// Ingest would be cheaper, but a tree without flushes counts as idle and compacts much earlier.
		err := tree.Apply(batch)
		if errors.Is(err, lsm.ErrOverloaded) {
			time.Sleep(pollEvery)
			continue
		}
		if err != nil {
			return err
		}
		written += uint64(len(batch) * (keyBytes + r.value))
		peakBytes = max(peakBytes, tree.Metrics().TableBytes)
	}
	after := tree.Metrics()
	tableBytes := after.FlushedBytes - before.FlushedBytes + after.CompactedBytes - before.CompactedBytes
	r.printRow(name, time.Since(began), meter.Self.CPU()-cpu, "write amplification %.2f, peak space %.2f; %s",
		float64(tableBytes)/float64(written), float64(peakBytes)/r.liveBytes(), describeEngine(after))
	return nil
}

// nextBatch returns newer records with the same values for random keys.
func (r *thinRun) nextBatch() []lsm.Record {
	r.batches++
	random := rand.New(rand.NewPCG(uint64(r.batches), 1))
	written := imageTime.Add(time.Duration(r.batches) * time.Millisecond)
	dot := vclock.Dot{Stamp: vclock.NewStamp(written), Actor: bulkActor}
	records := make([]lsm.Record, max(overwriteBatchBytes/(keyBytes+r.value), 1))
	for at := range records {
		i := random.IntN(r.keys)
		name := []byte(key(i))
		records[at] = lsm.Record{Token: lsm.Token(name), Key: name, Min: dot, Max: dot, Kind: lsm.Value, Value: r.valueOf(i)}
	}
	return records
}

func describeEngine(e lsm.Metrics) string {
	return fmt.Sprintf("%.1f GB in %d tables, up to %d runs", float64(e.TableBytes)/1e9, e.Tables, e.MaxRuns)
}
