package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"example.com/kvstore"
)

// This file implements the trials that move or repair data on the thin volume.

// measureJoin adds a fourth node.
func (r *thinRun) measureJoin(ctx context.Context) error {
	return r.withCluster(ctx, func(c *thinCluster) error {
		if err := c.addMember(r.weight); err != nil {
			return err
		}
		joiner := c.members[3]
		return c.measureTransfer(ctx, "join", joiner, func() bool { return joiner.db.Metrics().MoveAge == 0 })
	})
}

// measureRebuild restarts a node with an empty directory.
func (r *thinRun) measureRebuild(ctx context.Context) error {
	return r.withCluster(ctx, func(c *thinCluster) error {
		lost := c.members[2]
		if err := lost.close(); err != nil {
			return err
		}
		if err := os.RemoveAll(lost.dir); err != nil {
			return err
		}
		// The others have time to notice the failure, as they would while a disk is replaced.
		if err := pause(ctx, 20*time.Second); err != nil {
			return err
		}
		if err := lost.open(); err != nil {
			return err
		}
		return c.measureTransfer(ctx, "rebuild", lost, func() bool { return lost.db.Metrics().Incomplete == 0 })
	})
}

// measureTransfer measures how n receives data, from its first table until isDone reports true or c.gb have arrived.
func (c *thinCluster) measureTransfer(ctx context.Context, name string, n *thinNode, isDone func() bool) error {
	err := c.awaitThat(ctx, "the first table", func() bool { return n.volume.WrittenBytes.Load() > 0 })
	if err != nil {
		return err
	}
	return c.measureUnderLoad(ctx, name, func() (string, error) {
		began := time.Now()
		before := n.db.Metrics().Engine.IngestedBytes
		var movedGB float64
		err := c.awaitThat(ctx, "the data", func() bool {
			movedGB = float64(n.db.Metrics().Engine.IngestedBytes-before) / 1e9
			return isDone() || (c.gb > 0 && movedGB >= c.gb)
		})
		return fmt.Sprintf("%.2f GB at %.0f MB/s; the receiver has %s", movedGB, movedGB*1e3/time.Since(began).Seconds(),
			describeEngine(n.db.Metrics().Engine)), err
	})
}

// measureBadBit damages a small table of one node, and measures the repair.
func (r *thinRun) measureBadBit(ctx context.Context) error {
	return r.withCluster(ctx, func(c *thinCluster) error {
		damaged := c.members[2]
		for _, step := range []func() error{damaged.close, damaged.mount, damaged.flipBit, damaged.open} {
			if err := step(); err != nil {
				return err
			}
		}
		if err := damaged.db.Ready(ctx); err != nil {
			return err
		}
		return c.measureUnderLoad(ctx, "repair", func() (string, error) {
			// These scans stand in for the get, compaction or scrub that would find the damage in the end.
			const sliceBits = 3
			for slice := range uint64(1 << sliceBits) {
				for range damaged.db.Pages(ctx, slice<<(64-sliceBits), kvstore.All) {
					break
				}
			}
			err := c.awaitThat(ctx, "the repair", func() bool {
				m := damaged.db.Metrics()
				return m.Healed > 0 && m.Incomplete == 0
			})
			return fmt.Sprintf("%d records received", damaged.db.Metrics().ExchangedReceived), err
		})
	})
}

// flipBit changes a bit in the first block of a closed node's smallest table of at least a megabyte.
func (n *thinNode) flipBit() error {
	tables, err := filepath.Glob(filepath.Join(engineDir(n.dir), "*.table"))
	if err != nil {
		return err
	}
	var (
		smallest      string
		smallestBytes int64
	)
	for _, name := range tables {
		info, err := n.volume.Stat(name)
		if err != nil {
			return err
		}
		if info.Size >= 1e6 && (smallest == "" || info.Size < smallestBytes) {
			smallest = name
			smallestBytes = info.Size
		}
	}
	if smallest == "" {
		return errors.New("the image has no table of a megabyte; fill one with more keys")
	}
	fmt.Fprintf(n.run.out, "a bit changes in a table of %.1f MB\n", float64(smallestBytes)/1e6)
	stored, err := os.ReadFile(smallest)
	if err != nil {
		return err
	}
	// This byte belongs to the first key, which the thin volume stores as it is.
	stored[40] ^= 1
	// The image shares the file, so it must be replaced rather than changed.
	if err := os.Remove(smallest); err != nil {
		return err
	}
	return os.WriteFile(smallest, stored, 0o600)
}
