package backup

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/backup/archive"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
)

// An Archive reads what nodes with kvstore.Options.Archive have written, also while they go on. It needs no node,
// never writes to the bucket, and has nothing to close. Its errors are those of kvstore.RestoreFrom, and
// kvstore.ErrUnavailable for a bucket that cannot be read: it repeats a request for a minute, or the first one for
// 5 s. It is safe for concurrent use.
type Archive struct {
	remote  *archive.Remote
	cluster string
	catalog atomic.Pointer[archive.Catalog]
}

// Open reads the list of an archive's contents. keys is nil only for one that is not encrypted.
func Open(ctx context.Context, b kvstore.Bucket, keys [][]byte) (*Archive, error) {
	if ctx == nil || b == nil {
		return nil, errs.Invalidf("reading an archive needs a context and a bucket")
	}
	checked, err := archive.NewKeys(keys)
	if err != nil {
		return nil, err
	}
	a := &Archive{remote: archive.NewRemote(b, checked)}
	a.remote.Patient = true
	c, err := a.remote.Empty().Refresh(ctx)
	if err == nil && len(c.Histories) == 0 {
		_, err = c.View("", 0, 0)
	}
	if err != nil {
		return nil, err
	}
	a.catalog.Store(c)
	return a, nil
}

// Of gives the part of one cluster: see kvstore.RestoreFrom.ClusterID.
func (a *Archive) Of(clusterID string) *Archive {
	part := &Archive{remote: a.remote, cluster: clusterID}
	part.catalog.Store(a.catalog.Load())
	return part
}

// viewAt looks at the bucket again unless the time is known to be covered.
func (a *Archive) viewAt(ctx context.Context, t time.Time) (*archive.View, error) {
	if ctx == nil {
		return nil, errs.Invalidf("the context is nil")
	}
	c := a.catalog.Load()
	at := archive.MillisOf(t)
	if v, err := c.View(a.cluster, at, 0); err == nil && v.Reached == at {
		return v, nil
	}
	c, err := c.RefreshFor(ctx, at, run.Now)
	if err != nil {
		return nil, err
	}
	a.catalog.Store(c)
	return c.View(a.cluster, at, run.Now().UnixMilli())
}

// Contents are what Archive.Check has found.
type Contents struct {
	// Every time from RestorableFrom to RestorableUntil can be restored, but for the Gaps. While the cluster is idle,
	// RestorableUntil is up to 20 minutes old.
	RestorableFrom, RestorableUntil time.Time
	Gaps                            []kvstore.Gap
	// Clusters has the id of each one that has written there, the newest last.
	Clusters []string
	Objects  int
	Bytes    int64
}

// Check reads and authenticates every object. The error is nil only if all are sound and the latest state can be
// restored. The result is of use all the same.
func (a *Archive) Check(ctx context.Context) (Contents, error) {
	c, objects, bytes, err := a.remote.Check(ctx, a.cluster)
	found := Contents{Objects: objects, Bytes: bytes}
	covered := c.Covered(a.cluster)
	if covered != nil {
		found.RestorableFrom, found.RestorableUntil = archive.Time(covered[0].From), archive.Time(covered.Last())
	}
	for _, g := range covered.Gaps() {
		found.Gaps = append(found.Gaps, kvstore.Gap{After: archive.Time(g.From), Before: archive.Time(g.Through)})
	}
	for _, h := range c.Histories {
		found.Clusters = append(found.Clusters, h.Cluster)
	}
	return found, err
}

// String has a line for the size, one for the times and one for each gap.
func (c Contents) String() string {
	format := func(t time.Time) string { return archive.Format(t.UnixMilli()) }
	text := fmt.Sprintf("%d objects, %.1f MB\n", c.Objects, float64(c.Bytes)/1e6)
	if !c.RestorableUntil.IsZero() {
		text += fmt.Sprintf("restorable from %s until %s\n", format(c.RestorableFrom), format(c.RestorableUntil))
	}
	for _, g := range c.Gaps {
		text += fmt.Sprintf("but not between %s and %s\n", format(g.After), format(g.Before))
	}
	return text
}
