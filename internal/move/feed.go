package move

import (
	"cmp"
	"context"
	"math"
	"sync"
)

// A feed gives the pages of a pass in the order of their tokens, and fetches ahead.
type feed struct {
	*pass
	ctx      context.Context
	todo     []uint32       // partitions that were not begun
	from     map[int]cursor // where they begin, if not at their first token
	running  []chan fetched // one for each partition that was; closed at its end
	fetching sync.WaitGroup
	failed   error // why the first partition was left out
}

type fetched struct {
	page *page
	err  error
}

// more reports whether the pass goes on. It ends with its epoch.
func (f *feed) more() bool {
	return len(f.todo)+len(f.running) > 0 && f.ctx.Err() == nil && f.store.Unchanged(f.began) == nil
}

// next gives the next page, or nil at the end of a partition.
func (f *feed) next() *page {
	for ; len(f.running) < ahead && len(f.todo) > 0; f.todo = f.todo[1:] {
		p, out := int(f.todo[0]), make(chan fetched, 1)
		f.running = append(f.running, out)
		f.fetching.Go(func() { f.fetchAll(p, out) })
	}
	got := <-f.running[0]
	if got.page == nil || got.err != nil {
		f.running, f.failed = f.running[1:], cmp.Or(f.failed, got.err)
		return nil
	}
	return got.page
}

func (f *feed) fetchAll(p int, out chan<- fetched) {
	defer close(out)
	at, begun := f.from[p]
	if !begun {
		at.next, _ = f.view.Tokens(p)
		at.horizon.Recorded = math.MaxUint64
	}
	for !at.done {
		pg, err := f.fetch(p, at)
		select {
		case out <- fetched{pg, err}:
		case <-f.ctx.Done():
			return
		}
		if err != nil {
			return
		}
		at = pg.after
	}
}
