package backup

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/backup/archive"
	"example.com/kvstore/internal/base/errs"
)

// An Archive reads the continuous backup that nodes write with kvstore.Options.Archive, even while they are
// running. It needs no node, never writes to the bucket, and does not need to be closed. It is safe for concurrent
// use.
//
// Its methods return the same errors as kvstore.RestoreFrom, and kvstore.ErrUnavailable if the bucket cannot be
// read. Failed requests are retried for a minute, except for the first request, which is retried for 5 s.
type Archive struct {
	remote  *archive.BucketClient
	cluster string
	catalog atomic.Pointer[archive.Catalog]
}

// Open reads the catalog of the archive in b. keys holds the encryption keys, and is nil for an unencrypted
// archive.
func Open(ctx context.Context, b kvstore.Bucket, keys [][]byte) (*Archive, error) {
	if ctx == nil || b == nil {
		return nil, errs.Invalidf("reading an archive needs a context and a bucket")
	}
	checked, err := archive.NewKeys(keys)
	if err != nil {
		return nil, err
	}
	a := &Archive{remote: archive.NewBucketClient(b, checked)}
	a.remote.RetryReadsLonger = true
	c, err := a.remote.EmptyCatalog().Refresh(ctx)
	if err == nil && len(c.Histories) == 0 {
		_, err = c.ViewAt("", 0, 0)
	}
	if err != nil {
		return nil, a.remote.WithListingOrder(err)
	}
	a.catalog.Store(c)
	return a, nil
}

// Of returns the part of the archive that one cluster wrote. See kvstore.RestoreFrom.ClusterID.
func (a *Archive) Of(clusterID string) *Archive {
	part := &Archive{remote: a.remote, cluster: clusterID}
	part.catalog.Store(a.catalog.Load())
	return part
}

// viewAt returns the archive's state at time t. It uses the cached listing of the bucket if that is enough to
// restore t, and otherwise lists the bucket again.
func (a *Archive) viewAt(ctx context.Context, t time.Time) (*archive.PointInTimeView, error) {
	if ctx == nil {
		return nil, errs.Invalidf("the context is nil")
	}
	c := a.catalog.Load()
	at := archive.TimeToMillis(t)
	if v, err := c.ViewAt(a.cluster, at, 0); err == nil && v.Reached == at {
		return v, nil
	}
	c, err := c.RefreshUntilRestorable(ctx, at, time.Now)
	if err != nil {
		return nil, err
	}
	a.catalog.Store(c)
	v, err := c.ViewAt(a.cluster, at, time.Now().UnixMilli())
	return v, a.remote.WithListingOrder(err)
}

// Contents describes an archive's size and the times that it can restore. Archive.Check returns it.
type Contents struct {
	// Any time from RestorableFrom to RestorableUntil can be restored, except within Gaps. While the cluster is
	// idle, RestorableUntil may be up to 20 minutes old.
	RestorableFrom, RestorableUntil time.Time
	Gaps                            []kvstore.Gap
	// Clusters lists the IDs of the clusters that have written to the archive, oldest first.
	Clusters []string
	Objects  int
	Bytes    int64
}

// Check reads and authenticates every object. The error is nil only if all objects are intact and the latest state
// can be restored. The returned Contents is valid even if there is an error.
func (a *Archive) Check(ctx context.Context) (Contents, error) {
	c, objects, bytes, err := a.remote.VerifyAllObjects(ctx, a.cluster)
	found := Contents{Objects: objects, Bytes: bytes}
	covered := c.RestorableTimes(a.cluster)
	if covered != nil {
		found.RestorableFrom = archive.TimeFromMillis(covered[0].From)
		found.RestorableUntil = archive.TimeFromMillis(covered.LatestTime())
	}
	for _, g := range covered.Gaps() {
		found.Gaps = append(found.Gaps, kvstore.Gap{After: archive.TimeFromMillis(g.From), Before: archive.TimeFromMillis(g.Through)})
	}
	for _, h := range c.Histories {
		found.Clusters = append(found.Clusters, h.Cluster)
	}
	return found, err
}

// String formats the size, the restorable period and each gap on separate lines.
func (c Contents) String() string {
	format := func(t time.Time) string { return archive.FormatTime(t.UnixMilli()) }
	text := fmt.Sprintf("%d objects, %.1f MB\n", c.Objects, float64(c.Bytes)/1e6)
	if !c.RestorableUntil.IsZero() {
		text += fmt.Sprintf("restorable from %s until %s\n", format(c.RestorableFrom), format(c.RestorableUntil))
	}
	for _, g := range c.Gaps {
		text += fmt.Sprintf("but not between %s and %s\n", format(g.After), format(g.Before))
	}
	return text
}
