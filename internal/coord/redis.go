package coord

import (
	"context"
	"fmt"
	"time"

	"example.com/kvstore/internal/base/errs"
)

// A Step makes an Update what the Redis protocol needs for its scripts. The Update takes a ballot under
// any resolver, or fails with ErrNoBallot; its function chooses the expiry; and its delete is written
// even if no value was found, since an owner that was not asked may have one.
type Step struct {
	// Expires is set by the function, for the value that it returns. Zero is never.
	Expires time.Time
}

// ErrNoBallot says that the level of a Step is below a majority, or that format 3 has not begun.
var ErrNoBallot = fmt.Errorf("%w: the update would take no ballot", errs.Invalid)

type redisKey struct{}

// ForRedis gives a context in which DB.MutateAndGet sets Write.StrictType. It is here for version 0.3.0
// of contrib/resp; newer code uses package bridge.
func ForRedis(ctx context.Context) context.Context { return context.WithValue(ctx, redisKey{}, true) }

// IsForRedis reports whether a context, which may be nil, was made by ForRedis.
func IsForRedis(ctx context.Context) bool { return ctx != nil && ctx.Value(redisKey{}) != nil }
