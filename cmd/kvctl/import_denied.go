package main

import (
	"context"
	"errors"

	"example.com/kvstore/client"
	"example.com/kvstore/cmd/kvctl/internal/records"
)

func isDenied(err error) bool { return errors.Is(err, client.ErrDenied) }

// putAllowed is put that leaves ErrDenied only to the records whose own keys are forbidden. A node
// refuses a whole request for one such key, so what it has refused is tried again in halves.
func (im *importer) putAllowed(ctx context.Context, batch []records.Record) []error {
	errs := im.put(ctx, batch)
	var denied []int
	for i, err := range errs {
		if isDenied(err) {
			denied = append(denied, i)
		}
	}
	if len(denied) == 0 || len(batch) == 1 {
		return errs
	}
	for _, half := range [][]int{denied[:len(denied)/2], denied[len(denied)/2:]} {
		var part []records.Record
		for _, i := range half {
			part = append(part, batch[i])
		}
		for j, err := range im.putAllowed(ctx, part) {
			errs[half[j]] = err
		}
	}
	return errs
}
