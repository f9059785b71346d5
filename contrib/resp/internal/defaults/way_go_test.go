//go:build system || invariants

package defaults

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"

	"example.com/kvstore"
)

// store returns the node or client that o calls.
func (o *op) store() store {
	if o.host == nil {
		return o.client
	}
	return o.host.db
}

// ended records the result of a call that returns only an error.
func (o *op) ended(err error) { o.told(done, err) }

// told records the result of a call. An unexpected error is recorded as an answer that no rule produces, so the
// check fails.
func (o *op) told(answer any, err error) {
	conflict, isConflict := errors.AsType[*kvstore.ConflictError](err)
	switch {
	case err == nil:
		o.finish(answered, fmt.Sprint(answer))
	case kvstore.OutcomeOf(err) == kvstore.Unknown:
		o.finish(unknown, err.Error())
	case isConflict && conflict.Refused:
		o.finish(answered, refused)
		o.sawItem(conflict.Item)
	case errors.Is(err, errDeclined):
		o.finish(answered, refused)
	case errors.Is(err, kvstore.ErrNotFound):
		o.finish(answered, notFound)
	case errors.Is(err, kvstore.ErrWrongType):
		o.finish(answered, wrongType)
	case kvstore.Retryable(err), errors.Is(err, kvstore.ErrClosed), errors.Is(err, context.Canceled):
		o.finish(notApplied, err.Error())
	default:
		o.finish(answered, err.Error())
	}
}

func unlessNotFound(err error) error {
	if errors.Is(err, kvstore.ErrNotFound) {
		return nil
	}
	return err
}

// got notes the result of a read of the whole item.
func (o *op) got(it kvstore.Item, err error) {
	o.ended(unlessNotFound(err))
	if o.answer == done {
		o.sawItem(it)
	}
}

func (o *op) gotFirst(items []kvstore.Item, err error) {
	if err != nil {
		o.ended(err)
		return
	}
	o.got(items[0], nil)
}

// sawItem records the item as observed, and saves its version for the caller's later conditions.
func (o *op) sawItem(it kvstore.Item) {
	o.saw = o.sightOf(it)
	o.remember(it.Version)
}

func (o *op) sightOf(it kvstore.Item) sight {
	var expiry window
	if it.Found() && !it.Expires.IsZero() {
		expiry = around(it.Expires.Sub(o.epoch), rounding)
	}
	values := it.Siblings()
	if values == nil {
		values = []kvstore.Item{it}
	}
	var texts []string
	for _, sibling := range values {
		if c := contentOfItem(sibling); c.kind == plain {
			texts = append(texts, c.text)
		}
	}
	slices.Sort(texts)
	return sight{content: new(contentOfItem(it)), expiry: &expiry, siblings: &texts}
}

func contentOfItem(it kvstore.Item) content {
	if !it.Found() {
		return content{}
	}
	return contentOf(it.Value)
}

// wrote notes the result of a put.
func (o *op) wrote(v kvstore.Version, err error) {
	o.ended(err)
	if err == nil {
		o.remember(v)
	}
}

// updated records the result of an Update. A declined Update returns the item that its callback saw.
func (o *op) updated(it kvstore.Item, err error) {
	o.told(string(it.Value), err)
	switch {
	case err == nil:
		o.remember(it.Version)
	case o.answer == refused:
		o.sawItem(it)
	}
}

// touched notes the result of a Touch, which does nothing to a key with siblings.
func (o *op) touched(err error) {
	if errors.Is(err, kvstore.ErrConflict) && kvstore.OutcomeOf(err) == kvstore.NotApplied {
		o.finish(notApplied, err.Error())
		return
	}
	o.ended(err)
}

// scanned records what a scan returned for the op's key.
func (o *op) scanned(items iter.Seq2[kvstore.Item, error]) {
	var found kvstore.Item
	for it, err := range items {
		switch {
		case err != nil:
			o.ended(err)
			return
		case it.Key == o.key && found.Found():
			o.finish(answered, "the key twice")
			return
		case it.Key == o.key:
			found = it
		}
	}
	o.finish(answered, done)
	o.saw = o.sightOf(found)
	o.rememberUnlessRacing(found)
}

// rememberUnlessRacing saves the version of an item from a scan or a watch. The model has no state for an item that
// needs an excuse, such as a write that later loses, so the version is dropped if one may be needed.
func (o *op) rememberUnlessRacing(it kvstore.Item) {
	o.mu.Lock()
	isRacing := slices.ContainsFunc(o.history.overlapping(o), func(other *op) bool { return other.class.writes() })
	o.mu.Unlock()
	if it.Found() && !isRacing && o.skew == 0 {
		o.remember(it.Version)
	}
}

func itemsOf(pages iter.Seq2[kvstore.Page, error]) iter.Seq2[kvstore.Item, error] {
	return func(yield func(kvstore.Item, error) bool) {
		for page, err := range pages {
			if err != nil && !yield(kvstore.Item{}, err) {
				return
			}
			for _, it := range page.Items {
				if !yield(it, nil) {
					return
				}
			}
		}
	}
}

// watching returns a context for a watch. It ends soon after the key's other callers finish.
func (o *op) watching() context.Context {
	ctx, cancel := context.WithTimeout(o.ctx, 30*o.pace)
	context.AfterFunc(o.ctx, cancel)
	return ctx
}

// maxEvents is how many changes a watch follows, which keeps its history short.
const maxEvents = 2

// follow records the events of a watch. The state at the first CaughtUp and each later event count as reads that
// began at AsOf. These reads must be linearized in the order of the events.
func (o *op) follow(events iter.Seq2[kvstore.Event, error]) {
	var told kvstore.Item
	var last *op
	for e, err := range events {
		switch {
		case err != nil && last == nil:
			o.finish(notApplied, err.Error())
			return
		case err != nil:
			return
		case e.Kind == kvstore.Stored && e.Key == o.key:
			told = e.Item
		case (e.Kind == kvstore.Deleted || e.Kind == kvstore.Expired) && e.Key == o.key:
			told = kvstore.Item{}
		case e.Kind == kvstore.CaughtUp && last == nil:
			o.start, last = min(o.start, e.AsOf.Sub(o.epoch)), o
			o.finish(answered, done)
			o.saw = o.sightOf(told)
			o.rememberUnlessRacing(told)
			continue
		default:
			continue
		}
		if last == nil {
			continue
		}
		next := o.again()
		next.start, next.follows, last = o.start, o.markOf(last), next
		next.finish(answered, done)
		next.saw = o.sightOf(told)
		o.events++
		if o.events >= maxEvents {
			return
		}
	}
}
