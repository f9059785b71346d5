package archive

import (
	"context"
	"sync"
	"time"

	"example.com/kvstore/internal/base/pace"
	"example.com/kvstore/internal/base/run"
)

const (
	// A request may take requestTime, and a second more for each usualRate bytes. On a thin link that second grows.
	requestTime, usualRate = 10 * time.Second, 128 << 10
	// probeTime is the last part of that usual time, in which a small request has to show that the bucket answers.
	probeTime = 8 * time.Second
	// largeBytes is the size from which the time of a request says something about the link.
	largeBytes = 16 << 10
	// listBytes is the size that is reckoned for a page of a listing.
	listBytes = 128 << 10
)

// A transfer describes a request to the bucket.
type transfer struct {
	verb  string // for errors
	link  *pace.Allowance
	bytes int
	tries int
	// guessed says that the call may move far fewer bytes, so that a quick answer proves nothing.
	guessed bool
	// borrowed says that the call reads memory of its caller, so that no try may follow one which is given up.
	borrowed bool
	// least is the step below which the next try does not go, since an earlier one has run out of time.
	least pace.Step
}

// attemptOnLink makes one try, in the time that the link has lately needed for its size. It fails with errThinLink
// if that was too short, and the next try gets more. A bucket that answers nothing gets only the usual time.
func attemptOnLink[T any](ctx context.Context, r *Remote, t *transfer, call func(context.Context) (T, error)) (T, error) {
	usual := time.Duration(t.bytes) * time.Second / usualRate
	if t.bytes < largeBytes {
		return attempt(ctx, r, requestTime+usual, call)
	}
	if t.link == &r.down && r.down.Next() > 0 {
		release := r.awaitShare(ctx)
		defer release()
	}
	step, began := max(t.least, t.link.Next()), run.Now()
	try, endTry := context.WithCancel(ctx)
	var probing sync.WaitGroup
	var bucketAnswers bool
	probing.Go(func() {
		defer endTry()
		bucketAnswers = r.probeUntilSilent(try, usual+requestTime-probeTime)
	})
	value, err := attempt(try, r, requestTime+step.Time(usual), call)
	endTry()
	probing.Wait()
	switch {
	case err == nil && !t.guessed:
		t.link.Answered(step, run.Since(began), usual)
	case err == errNoAnswer && bucketAnswers && ctx.Err() == nil && !step.IsLast():
		t.link.TimedOut(step)
		t.least = t.link.After(step)
		err = errThinLink
	}
	return value, err
}

// probeUntilSilent tells a thin link from an outage. After each pause it lists what lies behind all names, until
// ctx ends or a listing gets no answer. It reports whether the last one that had its time has succeeded.
func (r *Remote) probeUntilSilent(ctx context.Context, pause time.Duration) (succeeded bool) {
	for run.Pause(ctx, pause) == nil {
		_, err := attempt(ctx, r, probeTime, func(ctx context.Context) ([]string, error) { return r.bucket.List(ctx, "~") })
		switch {
		case err != errNoAnswer:
			succeeded = err == nil
		case ctx.Err() == nil:
			return false
		}
	}
	return succeeded
}

// awaitShare waits until few enough large reads are under way for a thin link, or ctx has ended.
func (r *Remote) awaitShare(ctx context.Context) (release func()) {
	taken := 0
	release = func() {
		for range taken {
			r.shares.Unlock()
		}
	}
	if err := r.sharing.LockBefore(ctx, run.Forever); err != nil {
		return release
	}
	defer r.sharing.Unlock()
	atOnce, _ := r.down.Next().Shape(maxGets, 0, 0)
	for ; taken < maxGets/atOnce; taken++ {
		if err := r.shares.LockBefore(ctx, run.Forever); err != nil {
			break
		}
	}
	return release
}
