package archive

import (
	"context"
	"sync"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/load/pace"
)

const (
	// A request's timeout is baseRequestTimeout plus the time to transfer its data at expectedBytesPerSecond. The
	// transfer time is scaled up on a slow link.
	baseRequestTimeout     = 10 * time.Second
	expectedBytesPerSecond = 128 << 10
	// When a large request is about to time out, a small probe request checks whether the bucket is down or the
	// link is just slow. probeTimeout is how long the probe may take.
	probeTimeout = 8 * time.Second
	// largeRequestBytes is the size from which a request's duration is used to estimate the link's speed.
	largeRequestBytes = 16 << 10
	// listPageBytes is the assumed size of one page of a listing.
	listPageBytes = 128 << 10
)

// A bucketRequest holds the parameters that determine a request's timeout and retries.
type bucketRequest struct {
	verb  string // used in error messages
	link  *pace.SlowLinkBackoff
	bytes int
	tries int
	// sizeIsEstimate is set if the request may transfer much less than the bytes field says. Its duration is then
	// not used to estimate the network's speed.
	sizeIsEstimate bool
	// borrowsBuffer is set if the request sends the caller's buffer without copying it. Such a request is not
	// retried after a timeout. If the retry succeeded, the caller could reuse the buffer while the first attempt is
	// still reading it.
	borrowsBuffer bool
	// minStep is the lowest backoff level for this request. Each level doubles the time allowed for the transfer.
	// minStep is raised after a timeout on a slow link, so that the retry gets more time.
	minStep pace.BackoffLevel
}

// callWithAdaptiveTimeout runs call once, with a timeout based on the request's size and the network's recent
// speed.
//
// While a large request is slow, small probe requests check that the bucket is up. If a probe times out, the
// request is abandoned. If only the large request times out, the error is errSlowLink, and the next try gets more
// time.
func callWithAdaptiveTimeout[T any](
	ctx context.Context, r *BucketClient, t *bucketRequest, call func(context.Context) (T, error),
) (T, error) {
	usual := time.Duration(t.bytes) * time.Second / expectedBytesPerSecond
	if t.bytes < largeRequestBytes {
		return callWithTimeout(ctx, r, baseRequestTimeout+usual, call)
	}
	if t.link == &r.downlink && r.downlink.CurrentLevel() > 0 {
		release := r.acquireReadSlots(ctx)
		defer release()
	}
	step := max(t.minStep, t.link.CurrentLevel())
	began := time.Now()
	try, endTry := context.WithCancel(ctx)
	var probing sync.WaitGroup
	var bucketAnswers bool
	probing.Go(func() {
		defer endTry()
		bucketAnswers = r.keepsAnsweringProbes(try, usual+baseRequestTimeout-probeTimeout)
	})
	value, err := callWithTimeout(try, r, baseRequestTimeout+step.ScaleTimeout(usual), call)
	endTry()
	probing.Wait()
	switch {
	case err == nil && !t.sizeIsEstimate:
		t.link.RecordReply(step, time.Since(began), usual)
	case err == errNoAnswer && bucketAnswers && ctx.Err() == nil && !step.IsMax():
		t.link.RecordTimeout(step)
		t.minStep = t.link.LevelForRetry(step)
		err = errSlowLink
	}
	return value, err
}

// keepsAnsweringProbes reports whether the bucket still answers small requests, which distinguishes a slow
// network from an outage. It sends a probe after each pause, until ctx ends or a probe times out. The last finished
// probe determines the result.
func (r *BucketClient) keepsAnsweringProbes(ctx context.Context, pause time.Duration) (bucketIsUp bool) {
	for run.Pause(ctx, pause) == nil {
		_, err := callWithTimeout(ctx, r, probeTimeout, func(ctx context.Context) (namePage, error) { return r.callList(ctx, "~") })
		switch {
		case err != errNoAnswer:
			bucketIsUp = err == nil
		case ctx.Err() == nil:
			return false
		}
	}
	return bucketIsUp
}

// acquireReadSlots limits the number of concurrent large reads on a slow link. It blocks until the read may start
// or ctx ends.
func (r *BucketClient) acquireReadSlots(ctx context.Context) (release func()) {
	taken := 0
	release = func() {
		for range taken {
			r.readSlots.Unlock()
		}
	}
	if err := r.readSlotsLock.LockWithDeadline(ctx, run.Forever); err != nil {
		return release
	}
	defer r.readSlotsLock.Unlock()
	atOnce, _ := r.downlink.CurrentLevel().ScaleWindowAndSize(maxGets, 0, 0)
	for ; taken < maxGets/atOnce; taken++ {
		if err := r.readSlots.LockWithDeadline(ctx, run.Forever); err != nil {
			break
		}
	}
	return release
}
