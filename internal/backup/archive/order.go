package archive

import (
	"context"
	"errors"
	"fmt"

	"example.com/kvstore/internal/base/errs"
)

// A listing continues after the last name of each page, so it can miss objects if the bucket's names are out of
// order. Such a bucket is reported, but its requests go on: it may hold the only backup, and often enough of it is
// listed for a restore.

var errUnsorted = errorfWithSentinel(errs.Incompatible, "the bucket is unusable for archiving, because it lists names out of order, "+
	"so a restore may miss objects; move {Options.Archive|--archive} to a bucket that sorts them")

// CheckListingOrder returns an error if any listing so far has shown that the bucket's names are out of order.
func (r *BucketClient) CheckListingOrder() error {
	if r.listsUnsorted.Load() {
		return errUnsorted
	}
	return nil
}

// WithListingOrder adds the result of CheckListingOrder to the error of a read, which would otherwise blame
// missing objects. It returns nil if err is nil.
func (r *BucketClient) WithListingOrder(err error) error {
	if err == nil || !r.listsUnsorted.Load() {
		return err
	}
	return fmt.Errorf("%w (the bucket lists names out of order, so its listing may be incomplete)", err)
}

// A namePage is the result of one call of Bucket.List.
type namePage struct {
	names []string
	// isWholeBucket is set if names holds every name, wherever the page was to start.
	isWholeBucket bool
}

func (r *BucketClient) callList(ctx context.Context, after string) (namePage, error) {
	names, err := r.bucket.List(ctx, after)
	if unsorted, ok := errors.AsType[*errs.UnsortedListing](err); ok {
		return namePage{names: unsorted.Names, isWholeBucket: true}, nil
	}
	return namePage{names: names}, err
}
