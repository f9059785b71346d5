package backup

import (
	"context"
	"fmt"
	"slices"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/backup/archive"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/bridge"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
)

// A scan does not show when a key was deleted, and a write may be stored long after its stamp. So a key that seems to differ
// is only a suspect. It is read from the cluster, then from the archive when that has caught up, and then from the cluster
// again. If it has not changed in between, both must have the same.

const (
	// Suspects are gathered up to maxSuspectBytes, of which each takes its key and suspectBytes.
	maxSuspectBytes, suspectOverheadBytes = 8 << 20, 128
	// suspectBatchSize is how many are read by one call.
	suspectBatchSize = 32
	// catchUpTimeout is how long the archive may take to cover a time, beyond the usual pause between uploads.
	catchUpTimeout = 30 * time.Second
	// clockMargin is by how much the times of an archive may be off.
	clockMargin = time.Second
)

// A suspectKey keeps no value, since those may be large.
type suspectKey struct {
	key     string
	version kvstore.Version // that the cluster had before the archive was waited for
}

// recheckSuspects judges the suspects, and forgets them.
func (c *comparer) recheckSuspects(ctx context.Context) error {
	suspects, err := c.filterUnchanged(ctx, c.suspects)
	c.suspects = nil
	c.suspectBytes = 0
	if err != nil || len(suspects) == 0 {
		return err
	}
	view, err := c.waitForArchive(ctx)
	if err != nil {
		return err
	}
	tokens := make([]uint64, len(suspects))
	for i, s := range suspects {
		tokens[i] = ring.Token(s.key)
	}
	// Both are in the order of a scan, so the archived items of the first suspects are complete when a later one comes.
	archived := map[string]kvstore.Item{}
	reportNextBatch := func() error {
		batch := suspects[:min(len(suspects), suspectBatchSize)]
		suspects = suspects[len(batch):]
		defer clear(archived)
		return c.reportDifferences(ctx, batch, archived)
	}
	err = view.ScanTokens(ctx, tokens, func(r *replica.KeyRecord) error {
		for len(suspects) > suspectBatchSize && precedesInScan(suspects[suspectBatchSize-1].key, r.Key) {
			if err := reportNextBatch(); err != nil {
				return err
			}
		}
		it, err := bridge.ItemOf[kvstore.Item](r, run.Now())
		archived[string(r.Key)] = it
		return err
	})
	for err == nil && len(suspects) > 0 {
		err = reportNextBatch()
	}
	return err
}

// readSuspects gives what the cluster has of the suspects.
func (c *comparer) readSuspects(ctx context.Context, suspects []suspectKey) ([]kvstore.Item, error) {
	keys := make([]string, len(suspects))
	for i, s := range suspects {
		keys[i] = s.key
	}
	return c.readLive(ctx, keys)
}

// filterUnchanged gives the suspects that the cluster does not know to have changed, with their versions.
func (c *comparer) filterUnchanged(ctx context.Context, suspects []suspectKey) (left []suspectKey, err error) {
	for batch := range slices.Chunk(suspects, suspectBatchSize) {
		items, err := c.readSuspects(ctx, batch)
		if err != nil {
			return nil, err
		}
		for i, it := range items {
			if c.mayHaveChanged(it) {
				c.Changed++
			} else {
				left = append(left, suspectKey{batch[i].key, it.Version})
			}
		}
	}
	return left, nil
}

// waitForArchive gives the archive's latest state, once that has all that the cluster has now or is known to stand still.
func (c *comparer) waitForArchive(ctx context.Context) (*archive.View, error) {
	const poll = 200 * time.Millisecond
	s, known := c.archiveStatus(ctx)
	now := run.Now()
	deadline := run.Now().Add(c.archive.catalog.Load().Silence() + catchUpTimeout)
	if known && !s.RestorableUntil.IsZero() {
		now = s.RestorableUntil.Add(s.Behind) // by the cluster's clock
	}
	c.archiveStalled = c.archiveStalled || (known && !s.Enabled)
	for known && !c.archiveStalled && !s.RestorableUntil.After(now.Add(clockMargin)) {
		if err := run.Pause(ctx, poll); err != nil {
			return nil, err
		}
		s, _ = c.archiveStatus(ctx) // one that fails tells no time
		c.archiveStalled = run.Now().After(deadline)
	}
	if !known { // this waits as long as an upload may take, and fails if the nodes are neither idle nor current
		_, err := c.archive.viewAt(ctx, now.Add(clockMargin/2))
		c.archiveStalled = err != nil
	}
	return c.archive.viewAt(ctx, time.Time{})
}

// reportDifferences reports the suspects that the cluster still has as before, and the archive otherwise.
func (c *comparer) reportDifferences(ctx context.Context, suspects []suspectKey, archivedItems map[string]kvstore.Item) error {
	items, err := c.readSuspects(ctx, suspects)
	if err != nil {
		return err
	}
	for i, live := range items {
		archived := archivedItems[suspects[i].key]
		wasInFlight := c.archiveStalled && live.Modified.After(archived.Modified) && live.Modified.After(c.Comparison.At.Add(-clockMargin))
		wasPurged := live.Version.Equal(kvstore.Version{}) // since the first read, or before
		switch {
		case c.mayHaveChanged(archived) || c.mayHaveChanged(live) || wasInFlight || (!live.Version.Equal(suspects[i].version) && !wasPurged):
			c.Changed++
		case !matchesLive(archived, live):
			c.Differing++
			if c.Differs != nil {
				c.Differs(Difference{suspects[i].key, c.describeDifference(archived, live)})
			}
		}
	}
	return nil
}

func (c *comparer) describeDifference(archived, live kvstore.Item) string {
	written := func(it kvstore.Item) string { return archive.Format(archive.MillisOf(it.Modified)) }
	switch {
	case !archived.Found():
		return "the archive lacks the value of " + written(live)
	case live.Found():
		return fmt.Sprintf("the archive has a value of %s, and the cluster another of %s", written(archived), written(live))
	case c.archiveStalled && live.Modified.IsZero():
		return "the archive has a value of " + written(archived) + " that is deleted, perhaps only since the archive stands still"
	}
	return "the archive has a value of " + written(archived) + " that is deleted"
}
