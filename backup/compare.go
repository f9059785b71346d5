package backup

import (
	"bytes"
	"cmp"
	"context"
	"errors"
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

// CompareOptions configures Compare, which also accepts nil. The callbacks are never called concurrently.
type CompareOptions struct {
	// Differs is called for each key on which the archive and the cluster differ.
	Differs func(Difference)
	// Progress is called periodically with the counts so far and the fraction of keys compared, from 0 to 1.
	Progress func(sofar Comparison, share float64)
}

// A Difference is a key whose state differs between the archive and the cluster.
type Difference struct {
	Key string
	// Why is a human-readable description of the difference.
	Why string
}

// A Comparison is the result of Compare.
type Comparison struct {
	// At is the time up to which the archive should contain every write.
	At time.Time
	// Keys counts the keys with a value in the archive or the cluster. Changed counts the keys that were skipped
	// because they were written after At or expire around now. Differing counts the keys that differ.
	Keys, Changed, Differing int
}

// String returns a one-line summary.
func (c Comparison) String() string {
	return fmt.Sprintf("compared %d keys with the cluster: %d differ, and %d have changed since %s",
		c.Keys, c.Differing, c.Changed, archive.FormatTime(archive.TimeToMillis(c.At)))
}

// progressEvery is the number of keys compared between calls of CompareOptions.Progress.
const progressEvery = 1024

// Compare compares the archive's latest state with a running cluster. It fails with kvstore.ErrDataLoss if they
// differ on a key that has not changed since the archive's time. Unlike Check, it therefore detects writes that
// never reached the archive.
//
// The cluster may be under load. Compare scans both sides once, in bounded memory, and rechecks the keys that
// appear to differ. kv must have permission to read all keys.
func (a *Archive) Compare(ctx context.Context, kv kvstore.KV, o *CompareOptions) (Comparison, error) {
	if ctx == nil || kv == nil {
		return Comparison{}, errs.Invalidf("Compare needs a context and the cluster")
	}
	c := &archiveComparer{archive: a, CompareOptions: *cmp.Or(o, &CompareOptions{}), kv: kv}
	err := c.run(ctx)
	if err == nil && c.Differing > 0 {
		err = archiveMismatchError{c.Differing}
	}
	return c.Comparison, err
}

// An archiveMismatchError reports that the archive differs from the cluster. It wraps kvstore.ErrDataLoss but hides
// that error's advice to restore a backup, because the cluster is intact and the archive is at fault.
type archiveMismatchError struct{ keys int }

func (e archiveMismatchError) Error() string {
	return fmt.Sprintf("kvstore: the archive differs from the cluster in %d keys; "+
		"give the members an empty directory or prefix to archive to, and compare that", e.keys)
}

func (archiveMismatchError) Unwrap() error { return kvstore.ErrDataLoss }

type archiveComparer struct {
	archive *Archive
	CompareOptions
	Comparison
	kv kvstore.KV

	suspects     []possibleMismatch // keys that appear to differ, in scan order
	suspectBytes int
	// archiveStalled is set if the archive failed to catch up with the cluster, so it may lack recent deletes.
	archiveStalled bool
	// readAllFailed is set once a read from all replicas (consistency level All) has failed. Later reads need only
	// a quorum.
	readAllFailed bool
}

func (c *archiveComparer) run(ctx context.Context) error {
	latest := c.archive.At(time.Time{})
	reached, err := latest.Reached(ctx)
	if err != nil {
		return err
	}
	c.Comparison.At = reached
	if s, known := c.archiveStatus(ctx); known && s.Restored.IsZero() && c.archive.catalog.Load().History(s.ClusterID) == nil {
		return fmt.Errorf("%w: this is the archive of another cluster; name the one that this cluster writes to", kvstore.ErrInvalid)
	}
	err = joinScans(latest.Scan(ctx), c.scanCluster(ctx), func(pair *keyChange) error {
		archived := pair.before
		live := pair.after
		c.Keys++
		switch {
		case archivedItemMatchesLive(archived, live):
		case c.mayHaveChangedSinceSnapshot(archived) || c.mayHaveChangedSinceSnapshot(live):
			c.Changed++
		default:
			c.suspects = append(c.suspects, possibleMismatch{key: live.Key})
			c.suspectBytes += len(live.Key) + suspectOverheadBytes
		}
		if c.Progress != nil && c.Keys%progressEvery == 0 {
			c.Progress(c.Comparison, float64(ring.Token(live.Key))/math.MaxUint64)
		}
		if c.suspectBytes < maxSuspectBytes {
			return nil
		}
		return c.recheckPossibleMismatches(ctx)
	})
	if err != nil {
		return err
	}
	return c.recheckPossibleMismatches(ctx)
}

// archiveStatus returns the cluster's archive status, if c.kv can report it.
func (c *archiveComparer) archiveStatus(ctx context.Context) (_ kvstore.ArchiveStatus, known bool) {
	node, ok := c.kv.(statusProvider)
	if !ok {
		return kvstore.ArchiveStatus{}, false
	}
	s, err := node.Status(ctx)
	return s.Archive, err == nil && s.Archive.ClusterID != ""
}

// expiryMargin is the clock skew allowed between this machine and the cluster when checking for expiry.
const expiryMargin = time.Minute

// mayHaveChangedSinceSnapshot reports whether an item may legitimately differ between the archive and the cluster. That is the
// case if it was written after the archived snapshot, or if it has expired or is about to.
func (c *archiveComparer) mayHaveChangedSinceSnapshot(it kvstore.Item) bool {
	return it.Modified.After(c.Comparison.At) || (it.Found() && !it.Expires.IsZero() && it.Expires.Before(time.Now().Add(expiryMargin)))
}

// archivedItemMatchesLive reports whether an archived item matches the cluster's item. It compares siblings individually,
// because the cluster may merge them with a function that the archive does not know.
func archivedItemMatchesLive(archived, live kvstore.Item) bool {
	ours := archived.Siblings()
	theirs := live.Siblings()
	switch {
	case ours == nil && theirs == nil:
		return sameValueAndExpiry(archived, live)
	case crdtKindOf(archived.Value) != 0:
		// Compare a counter, set or map by its merged value. The cluster may already have merged siblings that the
		// archive still holds separately, or the reverse.
		return bytes.Equal(archived.Value, live.Value)
	}
	return slices.EqualFunc(ours, theirs, sameValueAndExpiry)
}

// A failed read from the cluster is retried for long enough to outlast the restart of a node.
const (
	maxLiveReadAttempts = 60
	liveReadRetryDelay  = 500 * time.Millisecond
)

// sleepIfRetryable reports whether to retry a read after the given number of consecutive failures. If so, it first
// sleeps for liveReadRetryDelay.
func sleepIfRetryable(ctx context.Context, err error, failures int) bool {
	return kvstore.Retryable(err) && failures < maxLiveReadAttempts && run.Pause(ctx, liveReadRetryDelay) == nil
}

// retryWhileOverloaded repeats a call for as long as an overload refuses it, up to maxLiveReadAttempts times.
func retryWhileOverloaded(ctx context.Context, call func() error) error {
	for failures := 1; ; failures++ {
		err := call()
		refused := errors.Is(err, kvstore.ErrOverloaded) && kvstore.OutcomeOf(err) == kvstore.NotApplied
		if !refused || !sleepIfRetryable(ctx, err, failures) {
			return err
		}
	}
}

// scanCluster scans the cluster. After a transient error it resumes from the last key.
func (c *archiveComparer) scanCluster(ctx context.Context) iter.Seq2[kvstore.Item, error] {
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
			if !sleepIfRetryable(ctx, failed, failures) {
				yield(kvstore.Item{}, failed)
				return
			}
		}
	}
}

// readFromCluster reads keys from all their replicas, because the archive may contain a write that reached only
// one. Once such a read has failed, it uses quorum reads instead.
func (c *archiveComparer) readFromCluster(ctx context.Context, keys []string) ([]kvstore.Item, error) {
	if !c.readAllFailed {
		var items []kvstore.Item
		err := retryWhileOverloaded(ctx, func() (err error) {
			items, err = c.kv.GetMany(ctx, keys, kvstore.All)
			return err
		})
		if err == nil {
			return items, nil
		}
		c.readAllFailed = true
	}
	for failures := 1; ; failures++ {
		items, err := c.kv.GetMany(ctx, keys, kvstore.Quorum)
		if !sleepIfRetryable(ctx, err, failures) {
			return items, err
		}
	}
}
