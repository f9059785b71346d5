package archive

import (
	"context"
	"sync"
	"time"

	"example.com/kvstore/internal/base/pace"
	"example.com/kvstore/internal/base/run"
)

const (
	// A request may take baseRequestTimeout, and a second more for each expectedBytesPerSecond bytes. On a thin link that second grows.
	baseRequestTimeout, expectedBytesPerSecond = 10 * time.Second, 128 << 10
	// probeTimeout is the last part of that usual time, in which a small request has to show that the bucket answers.
	probeTimeout = 8 * time.Second
	// largeRequestBytes is the size from which the time of a request says something about the link.
	largeRequestBytes = 16 << 10
	// listPageBytes is the size that is reckoned for a page of a listing.
	listPageBytes = 128 << 10
)

// A bucketRequest describes a request to the bucket.
type bucketRequest struct {
	verb  string // for errors
	link  *pace.Allowance
	bytes int
	tries int
	// sizeIsEstimate says that the call may move far fewer bytes, so that a quick answer proves nothing.
	sizeIsEstimate bool
	// borrowsBuffer says that the call reads memory of its caller, so that no try may follow one which is given up.
	borrowsBuffer bool
	// minStep is the step below which the next try does not go, since an earlier one has run out of time.
	minStep pace.Step
}

// callWithAdaptiveTimeout makes one try, in the time that the link has lately needed for its size. It fails with errSlowLink
// if that was too short, and the next try gets more. A bucket that answers nothing gets only the usual time.
func callWithAdaptiveTimeout[T any](ctx context.Context, r *Remote, t *bucketRequest, call func(context.Context) (T, error)) (T, error) {
	usual := time.Duration(t.bytes) * time.Second / expectedBytesPerSecond
	if t.bytes < largeRequestBytes {
		return callWithTimeout(ctx, r, baseRequestTimeout+usual, call)
	}
	if t.link == &r.downlink && r.downlink.Next() > 0 {
		release := r.acquireReadSlots(ctx)
		defer release()
	}
	step, began := max(t.minStep, t.link.Next()), run.Now()
	try, endTry := context.WithCancel(ctx)
	var probing sync.WaitGroup
	var bucketAnswers bool
	probing.Go(func() {
		defer endTry()
		bucketAnswers = r.probeUntilSilent(try, usual+baseRequestTimeout-probeTimeout)
	})
	value, err := callWithTimeout(try, r, baseRequestTimeout+step.Time(usual), call)
	endTry()
	probing.Wait()
	switch {
	case err == nil && !t.sizeIsEstimate:
		t.link.Answered(step, run.Since(began), usual)
	case err == errNoAnswer && bucketAnswers && ctx.Err() == nil && !step.IsLast():
		t.link.TimedOut(step)
		t.minStep = t.link.After(step)
		err = errSlowLink
	}
	return value, err
}

// probeUntilSilent tells a thin link from an outage. After each pause it lists what lies behind all names, until
// ctx ends or a listing gets no answer. It reports whether the last one that had its time has succeeded.
func (r *Remote) probeUntilSilent(ctx context.Context, pause time.Duration) (succeeded bool) {
	for run.Pause(ctx, pause) == nil {
		_, err := callWithTimeout(ctx, r, probeTimeout, func(ctx context.Context) ([]string, error) { return r.bucket.List(ctx, "~") })
		switch {
		case err != errNoAnswer:
			succeeded = err == nil
		case ctx.Err() == nil:
			return false
		}
	}
	return succeeded
}

// acquireReadSlots waits until few enough large reads are under way for a thin link, or ctx has ended.
func (r *Remote) acquireReadSlots(ctx context.Context) (release func()) {
	taken := 0
	release = func() {
		for range taken {
			r.readSlots.Unlock()
		}
	}
	if err := r.readSlotsLock.LockBefore(ctx, run.Forever); err != nil {
		return release
	}
	defer r.readSlotsLock.Unlock()
	atOnce, _ := r.downlink.Next().Shape(maxGets, 0, 0)
	for ; taken < maxGets/atOnce; taken++ {
		if err := r.readSlots.LockBefore(ctx, run.Forever); err != nil {
			break
		}
	}
	return release
}
