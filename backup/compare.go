package backup

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"iter"
	"math"
	"slices"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/backup/archive"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/ring"
)

// CompareOptions are the settings of Compare, which works with nil. The functions are called one at a time.
type CompareOptions struct {
	// Differs gets each key on which the two differ.
	Differs func(Difference)
	// Progress gets the counts so far, now and then, and the share of all keys that they are of, from 0 to 1.
	Progress func(sofar Comparison, share float64)
}

// A Difference is a key of which the archive has another state than the cluster.
type Difference struct {
	Key string
	// Why says, for people, what each of them has.
	Why string
}

// A Comparison is what Compare has found.
type Comparison struct {
	// At is the time up to which the archive claims every write.
	At time.Time
	// Keys are those with a value on either side. Of these, Changed are left out because they were written since At or
	// expire about now, and Differing are the Differences.
	Keys, Changed, Differing int
}

// String is one line.
func (c Comparison) String() string {
	return fmt.Sprintf("compared %d keys with the cluster: %d differ, and %d have changed since %s", c.Keys, c.Differing, c.Changed, archive.Format(archive.MillisOf(c.At)))
}

// progressEvery is how many keys are passed between two calls of CompareOptions.Progress.
const progressEvery = 1024

// Compare walks the archive's latest state and a running cluster side by side. It fails with kvstore.ErrDataLoss if they
// differ on a key that has not changed since the archive's time. Unlike Check it so finds writes that never got there.
//
// The cluster may be under load. Compare reads as much as a Scan of each, in bounded memory, and then looks once more at
// the keys that seem to differ. kv must be allowed to read all keys.
func (a *Archive) Compare(ctx context.Context, kv kvstore.KV, o *CompareOptions) (Comparison, error) {
	if ctx == nil || kv == nil {
		return Comparison{}, errs.Invalidf("Compare needs a context and the cluster")
	}
	c := &comparer{archive: a, CompareOptions: *cmp.Or(o, &CompareOptions{}), kv: kv}
	err := c.run(ctx)
	if err == nil && c.Differing > 0 {
		err = archiveMismatchError{c.Differing}
	}
	return c.Comparison, err
}

// A archiveMismatchError is kvstore.ErrDataLoss without the text of that, which advises a restore. Here the cluster is sound.
type archiveMismatchError struct{ keys int }

func (e archiveMismatchError) Error() string {
	return fmt.Sprintf("kvstore: the archive differs from the cluster in %d keys; give the members an empty directory or prefix to archive to, and compare that", e.keys)
}

func (archiveMismatchError) Unwrap() error { return kvstore.ErrDataLoss }

type comparer struct {
	archive *Archive
	CompareOptions
	Comparison
	kv kvstore.KV

	suspects     []suspectKey // in the order of a scan
	suspectBytes int
	// archiveStalled says that the archive was waited for in vain, so it cannot tell of later deletes.
	archiveStalled bool
	// readAllFailed says that a read from all owners has failed.
	readAllFailed bool
}

func (c *comparer) run(ctx context.Context) error {
	latest := c.archive.At(time.Time{})
	reached, err := latest.Reached(ctx)
	if err != nil {
		return err
	}
	c.Comparison.At = reached
	if s, known := c.archiveStatus(ctx); known && s.Restored.IsZero() && c.archive.catalog.Load().History(s.ClusterID) == nil {
		return fmt.Errorf("%w: this is the archive of another cluster; name the one that this cluster writes to", kvstore.ErrInvalid)
	}
	err = joinScans(latest.Scan(ctx), c.scanLive(ctx), func(pair *keyChange) error {
		archived := pair.before
		live := pair.after
		c.Keys++
		switch {
		case matchesLive(archived, live):
		case c.mayHaveChanged(archived) || c.mayHaveChanged(live):
			c.Changed++
		default:
			c.suspects = append(c.suspects, suspectKey{key: live.Key})
			c.suspectBytes += len(live.Key) + suspectOverheadBytes
		}
		if c.Progress != nil && c.Keys%progressEvery == 0 {
			c.Progress(c.Comparison, float64(ring.Token(live.Key))/math.MaxUint64)
		}
		if c.suspectBytes < maxSuspectBytes {
			return nil
		}
		return c.recheckSuspects(ctx)
	})
	if err != nil {
		return err
	}
	return c.recheckSuspects(ctx)
}

// archiveStatus gives what the cluster says of its archive, if kv can tell.
func (c *comparer) archiveStatus(ctx context.Context) (_ kvstore.ArchiveStatus, known bool) {
	node, ok := c.kv.(statusProvider)
	if !ok {
		return kvstore.ArchiveStatus{}, false
	}
	s, err := node.Status(ctx)
	return s.Archive, err == nil && s.Archive.ClusterID != ""
}

// expiryMargin is by how much this machine's clock may differ from the cluster's.
const expiryMargin = time.Minute

// mayHaveChanged reports whether an item was written after the archive's time, or one side may judge it expired.
func (c *comparer) mayHaveChanged(it kvstore.Item) bool {
	return it.Modified.After(c.Comparison.At) || (it.Found() && !it.Expires.IsZero() && it.Expires.Before(run.Now().Add(expiryMargin)))
}

// matchesLive is same, but for a cluster that merges siblings by a function which the archive does not know.
func matchesLive(archived, live kvstore.Item) bool {
	ours := archived.Siblings()
	theirs := live.Siblings()
	switch {
	case ours == nil && theirs == nil:
		return sameValueAndExpiry(archived, live)
	case isMergeable(archived): // its siblings may be merged on one side only
		return bytes.Equal(archived.Value, live.Value)
	}
	return slices.EqualFunc(ours, theirs, sameValueAndExpiry)
}

// A read of the cluster is repeated so often, and so long apart, which outlasts the restart of a node.
const maxLiveReadAttempts, liveReadRetryDelay = 60, 500 * time.Millisecond

// waitToRetry pauses, and reports true, if a read that has failed so many times in a row is worth another try.
func waitToRetry(ctx context.Context, err error, failures int) bool {
	return kvstore.Retryable(err) && failures < maxLiveReadAttempts && run.Pause(ctx, liveReadRetryDelay) == nil
}

// scanLive goes on behind the last key after a failure that passes.
func (c *comparer) scanLive(ctx context.Context) iter.Seq2[kvstore.Item, error] {
	return func(yield func(kvstore.Item, error) bool) {
		var after kvstore.Cursor
		for failures := 1; ; failures++ {
			var failed error
			for it, err := range c.kv.Scan(ctx, kvstore.Quorum, after) {
				failed = err
				if err != nil {
					break
				}
				if !yield(it, nil) {
					return
				}
				after = it.Cursor()
				failures = 1
			}
			if failed == nil {
				return
			}
			if !waitToRetry(ctx, failed, failures) {
				yield(kvstore.Item{}, failed)
				return
			}
		}
	}
}

// readLive gets keys from all their owners while it can, since the archive may have a write that only one of them has.
func (c *comparer) readLive(ctx context.Context, keys []string) ([]kvstore.Item, error) {
	if !c.readAllFailed {
		items, err := c.kv.GetMany(ctx, keys, kvstore.All)
		if err == nil {
			return items, nil
		}
		c.readAllFailed = true
	}
	for failures := 1; ; failures++ {
		items, err := c.kv.GetMany(ctx, keys, kvstore.Quorum)
		if !waitToRetry(ctx, err, failures) {
			return items, err
		}
	}
}
