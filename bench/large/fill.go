package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"example.com/kvstore/lsm/vfs"
)

const (
	// stepBytes is the amount of keys and values written between two saves of the progress file.
	stepBytes   = 16 << 20
	reportEvery = 5 * time.Minute
)

// A progress records how many keys have been loaded into a directory, and at what total cost, so that a later run
// can resume.
type progress struct {
	Value, Keys int
	// Bulk is the number of keys that were ingested directly into tables. The cost figures exclude them.
	Bulk      int
	Wall, CPU time.Duration
	// Flushed and Compacted are the bytes of tables that the node wrote.
	Flushed, Compacted uint64
	PeakMB             float64
}

func (r *run) progressFile() string { return filepath.Join(r.dir, "progress.json") }

// loadProgress reads the progress that earlier runs have saved, and checks that it matches this run's settings.
func (r *run) loadProgress() (progress, error) {
	p := progress{Value: r.value}
	text, err := os.ReadFile(r.progressFile())
	if errors.Is(err, fs.ErrNotExist) {
		return p, nil
	}
	if err == nil {
		err = json.Unmarshal(text, &p)
	}
	if err == nil && p.Value != r.value {
		err = fmt.Errorf("%s was filled with -value %d; name another directory", r.dir, p.Value)
	}
	return p, err
}

func (r *run) saveProgress(p progress) error {
	text, err := json.Marshal(p)
	if err != nil {
		return err
	}
	if err := os.WriteFile(r.progressFile()+".tmp", text, 0o644); err != nil {
		return err
	}
	return os.Rename(r.progressFile()+".tmp", r.progressFile())
}

// fill writes the remaining keys to the node. It may stop early, so it sets r.keys to the number of keys
// actually stored.
func (r *run) fill(ctx context.Context, p progress, n *node) error {
	for began, lastReport := time.Now(), time.Now(); p.Keys < r.keys; {
		free, err := vfs.OS.Free(r.dir)
		if err != nil {
			return err
		}
		if float64(free) < r.minFreeGB*1e9 || (r.fillFor > 0 && time.Since(began) > r.fillFor) {
			fmt.Fprintf(r.out, "the fill ends at %d keys by -spare or -fill-for, with %.1f GB free\n", p.Keys, float64(free)/1e9)
			break
		}
		to := p.Keys + min(max(stepBytes/(16+r.value), 1), r.keys-p.Keys)
		start := time.Now()
		cpu := n.usage().cpu
		before := n.last.Engine
		if err := n.do(command{Op: "put", From: p.Keys, To: to, Value: r.value}); err != nil {
			return errors.Join(err, ctx.Err())
		}
		p.Keys = to
		p.Wall += time.Since(start)
		p.CPU += n.usage().cpu - cpu
		p.Flushed += n.last.Engine.FlushedBytes - before.FlushedBytes
		p.Compacted += n.last.Engine.CompactedBytes - before.CompactedBytes
		p.PeakMB = max(p.PeakMB, n.usage().peak)
		if err := r.saveProgress(p); err != nil {
			return err
		}
		if time.Since(lastReport) > reportEvery {
			lastReport = time.Now()
			r.printFillRow("filling", p, n)
		}
	}
	if p.Keys == 0 {
		return errors.New("no key was written; make room, or lower -spare")
	}
	r.keys = p.Keys
	r.printFillRow("fill", p, n)
	return nil
}

func (r *run) printFillRow(name string, p progress, n *node) {
	e := n.last.Engine
	r.printRow(name, p.Wall, p.CPU,
		"%d keys, %d of them put, %.1f µs each; %d MB in %d tables, each byte written %.1f times; memory at most %.0f MB",
		p.Keys, p.Keys-p.Bulk, p.CPU.Seconds()*1e6/float64(max(p.Keys-p.Bulk, 1)), e.TableBytes/1e6,
		e.Tables, 1+float64(p.Compacted)/float64(max(p.Flushed, 1)), p.PeakMB)
}
