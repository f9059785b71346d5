package archive

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/pace"
	"example.com/kvstore/internal/base/run"
)

// Bucket is kvstore.Bucket.
type Bucket interface {
	Put(ctx context.Context, name string, data []byte) error
	Get(ctx context.Context, name string, offset int64, length int) ([]byte, error)
	List(ctx context.Context, after string) ([]string, error)
	Delete(ctx context.Context, name string) error
}

const (
	// maxRequests bounds the goroutines that a bucket which hangs can keep.
	maxRequests = 16
	// maxGets leaves some of them to the tails.
	maxGets = maxRequests * 3 / 4
	// The pause between two tries of a request doubles within these bounds.
	minRetryDelay, maxRetryDelay = 50 * time.Millisecond, 2 * time.Second
)

// These say how often a request is made before its caller gets the error.
const (
	// fewTries are for a request that its caller repeats at no cost.
	fewTries = 3
	// someTries take 5 s. They are for a step of a longer job, which outlasts a bucket that throttles.
	someTries = 8
	// manyTries take a minute. They are for a reader that would have to begin anew, once the bucket has answered it.
	manyTries = 36
	// triesPerTimeout is how many a try counts for that gets no answer.
	triesPerTimeout = 4
)

// A Remote is a bucket with its keys. Its requests end with their context, even if the bucket ignores that.
type Remote struct {
	bucket   Bucket
	keys     Keys
	requests run.Semaphore
	// gets queues the reads before their time begins to run.
	gets run.Semaphore
	// readSlots has maxGets places, of which a read on a thin link takes several. sharing is held meanwhile.
	readSlots, readSlotsLock run.Semaphore
	// Patient has reads make manyTries. It is set before the first request.
	Patient     bool
	hasAnswered atomic.Bool
	// uplink and down are the two directions of the link, which other requests and other nodes share.
	uplink, downlink pace.Allowance
}

// NewRemote returns one that seals with the first of the keys. Without keys it reads and writes plain text.
func NewRemote(b Bucket, keys Keys) *Remote {
	return &Remote{
		bucket: b, keys: keys, requests: run.NewSemaphore(maxRequests),
		gets: run.NewSemaphore(maxGets), readSlots: run.NewSemaphore(maxGets), readSlotsLock: run.NewSemaphore(1),
	}
}

// A BucketError says that a request has failed, which tells nothing about the archive. It is errs.Unavailable.
type BucketError struct {
	verb  string
	cause error
}

func (e *BucketError) Error() string {
	if e.cause == errSlowLink {
		return fmt.Sprintf("kvstore: the archive cannot be %s yet: %v; the next try gets more time; if this lasts, check the link's bandwidth", e.verb, e.cause)
	}
	return fmt.Sprintf("kvstore: the archive cannot be %s: %v; check its address, its credentials and its free space", e.verb, e.cause)
}

func (e *BucketError) Unwrap() error { return errs.Unavailable }

var (
	errNoAnswer = errors.New("the bucket does not answer")
	errSlowLink = errors.New("the bucket answers, but a large request has run out of time")
)

// requestWithRetries makes a call until it succeeds, or has used up its tries. One that a thin link has cut short does not count.
func requestWithRetries[T any](ctx context.Context, r *Remote, t bucketRequest, call func(context.Context) (T, error)) (T, error) {
	var lastErr error
	for pause, tries := minRetryDelay, t.tries; ; pause = min(2*pause, maxRetryDelay) {
		value, err := callWithAdaptiveTimeout(ctx, r, &t, call)
		switch {
		case err == errSlowLink && !t.borrowsBuffer:
		case err == errSlowLink, err == errNoAnswer:
			tries -= triesPerTimeout
		default:
			tries--
		}
		_, isFinal := errors.AsType[dirError](err)
		switch {
		case err == nil:
			r.hasAnswered.Store(true)
			return value, nil
		case ctx.Err() != nil && lastErr != nil:
			return value, fmt.Errorf("%w, while the archive could not be %s: %v", run.Ended(ctx), t.verb, lastErr)
		case ctx.Err() != nil:
			return value, run.Ended(ctx)
		case tries <= 0 || isFinal || errors.Is(err, fs.ErrNotExist):
			return value, &BucketError{t.verb, err}
		}
		lastErr = err
		_ = run.Pause(ctx, pause)
	}
}

// readTries is fewer until the bucket has answered, so that a wrong address or credential is told soon.
func (r *Remote) readTries() int {
	if r.Patient && r.hasAnswered.Load() {
		return manyTries
	}
	return someTries
}

// callWithTimeout makes a call, and gives it up after some time.
func callWithTimeout[T any](ctx context.Context, r *Remote, timeout time.Duration, call func(context.Context) (T, error)) (none T, err error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if ctx.Err() != nil {
		return none, errNoAnswer
	}
	if err := r.requests.LockBefore(ctx, run.Forever); err != nil {
		return none, errNoAnswer
	}
	var value T
	done := make(chan error, 1)
	go func() { // Nobody waits for this goroutine, since a call into a mount that hangs cannot be interrupted.
		defer r.requests.Unlock()
		var err error
		value, err = call(ctx)
		done <- err
	}()
	err, late := run.Wait(ctx, run.Forever, done)
	if late != nil || (err != nil && ctx.Err() != nil) {
		return none, errNoAnswer
	}
	return value, err
}

// put makes no further try after one without an answer, which may still read the data. Nor may the caller reuse that after an error.
func (r *Remote) put(ctx context.Context, name string, data []byte) error {
	t := bucketRequest{verb: "written", link: &r.uplink, bytes: len(data), tries: fewTries, borrowsBuffer: true}
	_, err := requestWithRetries(ctx, r, t, func(ctx context.Context) (any, error) { return nil, r.bucket.Put(ctx, name, data) })
	return err
}

// putWithMoreRetries is put for an object whose failure would spoil a longer job. A call that is given up may still read its
// data when a later try has succeeded, so the calls share a copy.
func (r *Remote) putWithMoreRetries(ctx context.Context, name string, data []byte) error {
	data = bytes.Clone(data)
	t := bucketRequest{verb: "written", link: &r.uplink, bytes: len(data), tries: someTries}
	_, err := requestWithRetries(ctx, r, t, func(ctx context.Context) (any, error) { return nil, r.bucket.Put(ctx, name, data) })
	return err
}

func (r *Remote) delete(ctx context.Context, name string) error {
	t := bucketRequest{verb: "pruned", link: &r.uplink, tries: fewTries}
	_, err := requestWithRetries(ctx, r, t, func(ctx context.Context) (any, error) { return nil, r.bucket.Delete(ctx, name) })
	return err
}

// get gives exactly the bytes that are asked for, or a Flaw if the object does not have them.
func (r *Remote) get(ctx context.Context, name Name, offset, length int) ([]byte, error) {
	if err := r.gets.LockBefore(ctx, run.Forever); err != nil {
		return nil, err
	}
	defer r.gets.Unlock()
	t := bucketRequest{verb: "read", link: &r.downlink, bytes: length, tries: r.readTries()}
	data, err := requestWithRetries(ctx, r, t, func(ctx context.Context) ([]byte, error) {
		data, err := r.bucket.Get(ctx, name.String(), int64(offset), length)
		if errors.Is(err, fs.ErrNotExist) {
			return nil, cmp.Or(r.checkUnlisted(ctx, name.String()), err)
		}
		return data, err
	})
	failed, _ := errors.AsType[*BucketError](err)
	switch {
	case failed != nil && (errors.Is(failed.cause, fs.ErrNotExist) || failed.cause == errStillListed):
		return nil, newDefect(name, isMissing)
	case err == nil && len(data) != length:
		return nil, newDefect(name, "is cut short")
	}
	return data, err
}

var errStillListed = errors.New("an object is listed, but not found")

// checkUnlisted fails unless the listing agrees that an object is missing. A proxy whose server is away finds nothing
// for a moment, so the error has the read repeated.
func (r *Remote) checkUnlisted(ctx context.Context, name string) error {
	page, err := r.bucket.List(ctx, name[:len(name)-1])
	switch {
	case err != nil:
		return errors.New(err.Error()) // A bucket that is not found must not pass for a missing object.
	case slices.Contains(page, name):
		return errStillListed
	}
	return nil
}

// list gives the names of all objects, in order. Unless through is empty, it ends with the page that reaches that name.
func (r *Remote) list(ctx context.Context, through string) (all []string, err error) {
	began := run.Now()
	nextProbe := 4
	for after, pages := "", 1; through == "" || after < through; pages++ {
		page, err := r.listPage(ctx, after)
		if err != nil || len(page) == 0 {
			return all, err
		}
		if page[len(page)-1] <= after {
			return nil, &BucketError{"listed", errors.New("its names are not in order")}
		}
		all = append(all, page...)
		after = page[len(page)-1]
		if pages == nextProbe && through == "" {
			nextProbe *= 2
			through, err = r.probeListingEnd(ctx, after, run.Since(began))
		}
		if err != nil {
			return nil, err
		}
	}
	return all, nil
}

// probeListingEnd looks whether the bucket ends within some time after a tail, and then gives a name beyond that end. If tails
// arrive faster than the bucket answers, a listing never gets the empty page that would end it.
func (r *Remote) probeListingEnd(ctx context.Context, last string, within time.Duration) (string, error) {
	n, ok := ParseName(last)
	if !ok || n.Kind != Tail {
		return "", nil
	}
	n.Through += within.Milliseconds()
	beyond, err := r.listPage(ctx, n.String())
	if err != nil || len(beyond) > 0 {
		return "", err
	}
	return n.String(), nil
}

func (r *Remote) listPage(ctx context.Context, after string) ([]string, error) {
	t := bucketRequest{verb: "listed", link: &r.downlink, bytes: listPageBytes, tries: r.readTries(), sizeIsEstimate: true}
	return requestWithRetries(ctx, r, t, func(ctx context.Context) ([]string, error) { return r.bucket.List(ctx, after) })
}
