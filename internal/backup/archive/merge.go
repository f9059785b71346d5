package archive

import (
	"context"
	"math"
	"sync"
)

// endToken is the token of an exhausted cursor. No key hashes to it.
const endToken = math.MaxUint64

// A pagePrefetcher manages the goroutines that prefetch pages for one reader.
type pagePrefetcher struct {
	remote  *BucketClient
	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup
}

func (r *BucketClient) newPagePrefetcher(ctx context.Context) *pagePrefetcher {
	f := &pagePrefetcher{remote: r}
	f.ctx, f.cancel = context.WithCancel(ctx)
	return f
}

// openCursor starts to fetch an upload, and returns a cursor positioned before its first record. Each request
// fetches about windowBytes, and the cursor buffers the results of two requests.
func (f *pagePrefetcher) openCursor(u *Upload, wanted TokenRangeFilter, windowBytes int) *cursor {
	return f.openCursorAtPart(u, 0, wanted, windowBytes)
}

// openCursorAtPart is like openCursor, but skips the upload's part objects before firstPart.
func (f *pagePrefetcher) openCursorAtPart(u *Upload, firstPart int, wanted TokenRangeFilter, windowBytes int) *cursor {
	ctx, cancel := context.WithCancel(f.ctx)
	c := &cursor{pageReader: pageReader{ctx: ctx, upload: u, windows: make(chan fetchedPages)}, close: cancel}
	f.running.Go(func() { f.remote.fetchPages(ctx, u, firstPart, wanted, windowBytes, c.windows) })
	return c
}

// Close cancels all requests and waits for the fetching goroutines to exit.
func (f *pagePrefetcher) Close() {
	f.cancel()
	f.running.Wait()
}

// A cursor reads the records of an upload in the order of their tokens.
type cursor struct {
	record
	pageReader
	// rest holds the current page's bytes after the current record.
	rest []byte
	// pageUnopened is set while the current page is not decoded yet. token is then a lower bound on the next
	// record's token.
	pageUnopened bool
	close        func()
	// cutoff is the time being restored, in Unix milliseconds. Records that were logged later are skipped.
	cutoff int64
}

// advance moves to the next record whose token is at least fromToken. If the current page has no such record,
// advance returns without one:
//   - In a base backup, it stays on the page and sets c.token to endToken, because the caller must process each
//     page's SSTable blocks.
//   - In other uploads, it moves to a later page, if there is one, and sets c.pageUnopened. Decoding is left to the
//     next call, so that idle cursors use little memory.
func (c *cursor) advance(fromToken uint64) error {
	if c.pageUnopened && c.hi >= fromToken {
		if err := c.decodeCurrentPage(); err != nil {
			return err
		}
		c.maybeFreeBuffers()
		c.rest = c.records
		c.token = 0
	}
	c.pageUnopened = false
	for {
		for len(c.rest) == 0 || c.hi < fromToken {
			if c.done || c.upload.Kind == BaseBackup {
				c.token = endToken
				return nil
			}
			c.rest = nil
			c.record = record{token: c.token}
			if err := c.seek(fromToken); err != nil {
				return err
			}
			if !c.done {
				c.token = max(c.lo, fromToken)
				c.pageUnopened = true
				return nil
			}
		}
		before := c.token
		decoded := c.decode(c.rest)
		if !decoded || c.token < max(before, c.lo) || c.token > c.hi {
			return c.corruptionError()
		}
		c.rest = c.rest[len(c.encoded):]
		if c.token >= fromToken {
			return nil
		}
	}
}

// mergeCursors calls visit for each record with a token from lo to hi, in token order. It passes the cursor that is
// at the record.
func mergeCursors(cursors []*cursor, lo, hi uint64, visit func(*cursor) error) error {
	h := make(cursorHeap, 0, len(cursors))
	for i, c := range cursors {
		if (c.encoded == nil && !c.pageUnopened) || c.token < lo {
			if err := c.advance(lo); err != nil {
				return err
			}
		}
		if c.token <= hi {
			h = append(h, heapEntry{c.token, i})
		}
	}
	for i := len(h)/2 - 1; i >= 0; i-- {
		h.siftDown(i)
	}
	for len(h) > 0 && h[0].token <= hi {
		c := cursors[h[0].cursor]
		if !c.pageUnopened {
			if err := visit(c); err != nil {
				return err
			}
		}
		if err := c.advance(lo); err != nil {
			return err
		}
		h[0].token = c.token
		h.siftDown(0)
	}
	return nil
}

// A cursorHeap is a min-heap of cursors, ordered by token. It avoids container/heap, whose interface calls would
// cost as much as decoding a record.
type cursorHeap []heapEntry

type heapEntry struct {
	token  uint64
	cursor int
}

func (h cursorHeap) siftDown(i int) {
	for child := 2*i + 1; child < len(h); i, child = child, 2*child+1 {
		if child+1 < len(h) && h[child+1].token < h[child].token {
			child++
		}
		if h[i].token <= h[child].token {
			return
		}
		h[i], h[child] = h[child], h[i]
	}
}
