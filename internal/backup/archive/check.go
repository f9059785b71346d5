package archive

import (
	"cmp"
	"context"
	"errors"
	"strings"
)

// verifyPages checks an upload's integrity by reading its pages. An upload is stored as a sequence of objects, and
// reading starts at the object with index firstPart. onPage is called after each page, with the index of the page's
// object.
func (r *BucketClient) verifyPages(ctx context.Context, u *Upload, firstPart int, onPage func(part int) error) error {
	f := r.newPagePrefetcher(ctx)
	defer f.Close()
	for c := f.openCursorAtPart(u, firstPart, acceptAllTokens, partBytes); ; {
		if err := c.next(0); err != nil || c.done {
			return err
		}
		if err := onPage(c.window.part); err != nil {
			return err
		}
	}
}

// VerifyAllObjects reads every object, and returns the catalog and the number and total size of the objects. It returns an
// error unless all objects are intact and listed in order, and the latest state can be restored.
func (r *BucketClient) VerifyAllObjects(ctx context.Context, cluster string) (c *Catalog, objects int, bytes int64, err error) {
	c, err = r.EmptyCatalog().Refresh(ctx)
	if err != nil {
		return r.EmptyCatalog(), 0, 0, err
	}
	defects := map[Name]*BadObjectError{}
	for _, n := range c.sortedUploadNames() {
		u := c.heads[n]
		err := error(nil)
		if u == nil {
			u, err = r.ReadHeader(ctx, n)
		}
		if err == nil {
			objects += 1 + len(u.Parts)
			bytes += u.Bytes + int64(preambleBytes+n.N)
			err = r.verifyPages(ctx, u, 0, func(int) error { return ctx.Err() })
		}
		if defect, ok := errors.AsType[*BadObjectError](err); ok {
			defects[n.partName(0)] = defect
		} else if err != nil {
			return c, objects, bytes, err
		}
	}
	if len(defects) > 0 {
		c.unreadable = defects
		refreshed, err := c.Refresh(ctx)
		if err != nil {
			return c, objects, bytes, err
		}
		c = refreshed
	}
	return c, objects, bytes, cmp.Or(r.CheckListingOrder(), c.checkRestorable(cluster))
}

func (c *Catalog) checkRestorable(cluster string) error {
	v, err := c.ViewAt(cluster, 0, 0)
	if err != nil {
		return err
	}
	defects := c.Defects
	for _, n := range c.sortedUploadNames() {
		// Also report defects in superseded uploads, such as the inputs of a compaction. c.Defects does not list
		// them.
		if f := c.unreadable[n.partName(0)]; f != nil {
			defects = append(defects, f.withObjectName(n))
		}
	}
	for _, f := range defects {
		if strings.HasPrefix(f.name.Cluster, cluster) && !c.IsDefectHarmless(f) {
			return errorfWithSentinel(f.kind, "in the archive, %s; the latest time that works without it is %s", f.text, FormatTime(v.Reached))
		}
	}
	return nil
}
