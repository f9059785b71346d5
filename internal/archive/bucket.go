package archive

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"example.com/kvstore/internal/errs"
	"example.com/kvstore/internal/run"
)

// Bucket is kvstore.Bucket.
type Bucket interface {
	Put(ctx context.Context, name string, data []byte) error
	Get(ctx context.Context, name string, offset int64, length int) ([]byte, error)
	List(ctx context.Context, after string) ([]string, error)
	Delete(ctx context.Context, name string) error
}

const (
	// A request may take requestTime, and a second more for each slowestRate bytes.
	requestTime, slowestRate = 10 * time.Second, 128 << 10
	// maxRequests bounds the goroutines that a bucket which hangs can keep.
	maxRequests = 16
	// requestTries is how often a request is made before its caller gets the error.
	requestTries, firstRetry = 3, 50 * time.Millisecond
)

// A Remote is a bucket with its keys. Its requests end with their context, even if the bucket ignores that.
type Remote struct {
	bucket   Bucket
	keys     Keys
	requests run.Semaphore
	// gets queues the reads before their time begins to run, and leaves some requests to the tails.
	gets run.Semaphore
}

// NewRemote returns one that seals with the first of the keys. Without keys it reads and writes plain text.
func NewRemote(b Bucket, keys Keys) *Remote {
	return &Remote{b, keys, run.NewSemaphore(maxRequests), run.NewSemaphore(maxRequests * 3 / 4)}
}

// A BucketError says that a request has failed, which tells nothing about the archive. It is errs.Unavailable.
type BucketError struct {
	verb  string
	cause error
}

func (e *BucketError) Error() string {
	return fmt.Sprintf("kvstore: the archive cannot be %s: %v; check its address, its credentials and its free space", e.verb, e.cause)
}

func (e *BucketError) Unwrap() error { return errs.Unavailable }

var errNoAnswer = errors.New("the bucket does not answer")

// request makes a call that moves about size bytes. A call that is given up may still use its arguments, so
// it is not repeated here, and no caller reuses memory after an error.
func request[T any](ctx context.Context, r *Remote, verb string, size int, call func(context.Context) (T, error)) (T, error) {
	for try := 1; ; try++ {
		value, err := attempt(ctx, r, size, call)
		switch {
		case err == nil:
			return value, nil
		case ctx.Err() != nil:
			return value, run.Ended(ctx)
		case try == requestTries || errs.Is(err, errNoAnswer, fs.ErrNotExist):
			return value, &BucketError{verb, err}
		}
		_ = run.Pause(ctx, firstRetry*time.Duration(try*try))
	}
}

func attempt[T any](ctx context.Context, r *Remote, size int, call func(context.Context) (T, error)) (none T, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTime+time.Duration(size/slowestRate)*time.Second)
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
	if late != nil || err != nil && ctx.Err() != nil {
		return none, errNoAnswer
	}
	return value, err
}

func (r *Remote) put(ctx context.Context, name string, data []byte) error {
	_, err := request(ctx, r, "written", len(data), func(ctx context.Context) (any, error) { return nil, r.bucket.Put(ctx, name, data) })
	return err
}

func (r *Remote) delete(ctx context.Context, name string) error {
	_, err := request(ctx, r, "pruned", 0, func(ctx context.Context) (any, error) { return nil, r.bucket.Delete(ctx, name) })
	return err
}

// get gives exactly the bytes that are asked for, or a Flaw if the object does not have them.
func (r *Remote) get(ctx context.Context, name Name, offset, length int) ([]byte, error) {
	if err := r.gets.LockBefore(ctx, run.Forever); err != nil {
		return nil, err
	}
	defer r.gets.Unlock()
	data, err := request(ctx, r, "read", length, func(ctx context.Context) ([]byte, error) {
		return r.bucket.Get(ctx, name.String(), int64(offset), length)
	})
	failed, _ := errors.AsType[*BucketError](err)
	switch {
	case failed != nil && errors.Is(failed.cause, fs.ErrNotExist):
		return nil, flawOf(name, isMissing)
	case err == nil && len(data) != length:
		return nil, flawOf(name, "is cut short")
	}
	return data, err
}

// list gives the names of all objects, in order.
func (r *Remote) list(ctx context.Context) (all []string, err error) {
	for after := ""; ; after = all[len(all)-1] {
		page, err := request(ctx, r, "listed", 0, func(ctx context.Context) ([]string, error) { return r.bucket.List(ctx, after) })
		if err != nil || len(page) == 0 {
			return all, err
		}
		if page[len(page)-1] <= after {
			return nil, &BucketError{"listed", errors.New("its names are not in order")}
		}
		all = append(all, page...)
	}
}
