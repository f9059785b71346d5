package move

import (
	"cmp"
	"context"
	"math"
	"sync"

	"example.com/kvstore/internal/errs"
)

// A feed gives the pages of a pass in the order of their tokens, and fetches ahead.
type feed struct {
	*pass
	ctx      context.Context
	todo     []uint32       // partitions that were not begun
	from     map[int]cursor // where they begin, if not at their first token
	running  []stream       // one for each partition that was
	fetching sync.WaitGroup
	failed   error // why the first partition was left out
}

// A stream is the pages of one partition.
type stream struct {
	pages chan fetched  // of capacity 1; closed at its end
	turn  chan struct{} // closed by the feed when it begins to take them
}

func (s stream) early() bool {
	select {
	case <-s.turn:
		return false
	default:
		return true
	}
}

type fetched struct {
	page *page
	err  error
}

// more reports whether the pass goes on. It ends with its epoch.
func (f *feed) more() bool {
	return len(f.todo)+len(f.running) > 0 && f.ctx.Err() == nil && f.store.Unchanged(f.began) == nil
}

// toBegin is how many more partitions should be fetched now. Several at once share system calls,
// but clients would feel them.
func (f *feed) toBegin() int {
	switch {
	case len(f.running) > ahead/2:
		return 0
	case f.store.Throttle.Busy():
		return busyAhead - len(f.running)
	}
	return ahead - len(f.running)
}

// next gives the next page, or nil at the end of a partition.
func (f *feed) next() *page {
	for n := f.toBegin(); n > 0 && len(f.todo) > 0; n, f.todo = n-1, f.todo[1:] {
		p, out := int(f.todo[0]), stream{make(chan fetched, 1), make(chan struct{})}
		f.running = append(f.running, out)
		f.fetching.Go(func() { f.fetchAll(p, out) })
	}
	if f.running[0].early() {
		close(f.running[0].turn)
	}
	got := <-f.running[0].pages
	if got.page == nil || got.err != nil {
		f.running, f.failed = f.running[1:], cmp.Or(f.failed, got.err)
		return nil
	}
	return got.page
}

func (f *feed) fetchAll(p int, out stream) {
	defer close(out.pages)
	at, begun := f.from[p]
	if !begun {
		at.next, _ = f.view.Tokens(p)
		at.horizon.Recorded = math.MaxUint64
	}
	for early := true; !at.done; early = out.early() {
		pg, err := f.fetch(p, at, early)
		if early && errs.Is(err, errs.Overloaded) { // a large record, or a busy owner
			select {
			case <-out.turn:
				continue
			case <-f.ctx.Done():
				return
			}
		}
		select {
		case out.pages <- fetched{pg, err}:
		case <-f.ctx.Done():
			return
		}
		if err != nil {
			return
		}
		at = pg.after
	}
}
