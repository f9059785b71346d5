package archive

import (
	"context"
	"errors"
	"slices"
)

// lostTokenRanges lists the token ranges of an upload's unreadable pages, in any order.
type lostTokenRanges []tokenRange

type tokenRange struct{ lo, hi uint64 }

// lookup reports whether token lies in an unreadable range. The same answer holds for all tokens in [token,
// through].
func (l lostTokenRanges) lookup(token uint64) (isLost bool, through uint64) {
	through = endToken
	for _, r := range l {
		if r.lo <= token && token <= r.hi {
			return true, r.hi
		} else if r.lo > token {
			through = min(through, r.lo-1)
		}
	}
	return false, through
}

func (l lostTokenRanges) overlaps(lo, hi uint64) bool {
	return slices.ContainsFunc(l, func(r tokenRange) bool { return r.lo <= hi && lo <= r.hi })
}

// filterOutLostRanges returns a filter that is like wanted, but also rejects any token range that lies entirely
// within a lost range.
func (l lostTokenRanges) filterOutLostRanges(wanted TokenRangeFilter) TokenRangeFilter {
	return func(lo, hi uint64) bool {
		return wanted(lo, hi) && !slices.ContainsFunc(l, func(r tokenRange) bool { return r.lo <= lo && hi <= r.hi })
	}
}

// unreadableTokenRanges returns the token ranges that cannot be read from u, because a page is known to be
// unreadable or an object is missing.
func (c *Catalog) unreadableTokenRanges(u *Upload) lostTokenRanges {
	lost := slices.Clone(c.lost[u.partName(0)])
	for i, p := range u.Parts {
		if !c.listed[u.partName(i)] {
			lost = append(lost, tokenRange{p.Lo, p.Hi})
		}
	}
	return lost
}

// findUnreadablePages reads each page of an upload separately, and returns the token ranges of the pages that are
// missing or corrupt.
func (r *BucketClient) findUnreadablePages(ctx context.Context, u *Upload) (lost lostTokenRanges, err error) {
	note := func(err error, tokens tokenRange) error {
		if _, isDefect := errors.AsType[*BadObjectError](err); !isDefect {
			return err
		}
		lost = append(lost, tokens)
		return nil
	}
	for i := range len(u.Parts) + 1 {
		all := tokenRange{0, endToken}
		if i < len(u.Parts) {
			all = tokenRange{u.Parts[i].Lo, u.Parts[i].Hi}
		}
		name, start, entries, err := r.readIndex(ctx, u, i)
		if err := note(err, all); err != nil {
			return nil, err
		}
		for _, e := range entries {
			read := func() ([]byte, error) { return r.get(ctx, name, start+e.offset, e.size) }
			page := pageReader{upload: u, indexEntry: e, window: fetchedPages{name: name, part: i, offset: e.offset, fetchData: read}}
			if err := note(page.decodeCurrentPage(), tokenRange{e.lo, e.hi}); err != nil {
				return nil, err
			}
		}
	}
	return lost, nil
}
