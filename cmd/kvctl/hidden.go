package main

import (
	"context"
	"slices"
	"strings"
)

// noteHidden warns if the caller's grant may leave keys out of a scan of a prefix. The scan of a
// group is whole or refused. A failure is left for the scan to report.
func (r *remote) noteHidden(ctx context.Context, out *output, prefix string, group *groupFlag) {
	if group.given {
		return
	}
	s, err := r.Status(ctx)
	if err != nil || len(s.Readable) == 0 {
		return
	}
	if !slices.ContainsFunc(s.Readable, func(readable string) bool { return strings.HasPrefix(prefix, readable) }) {
		out.notef("the grant leaves out all keys but those that begin with %q; for all, use a token that may read them", s.Readable)
	}
}
