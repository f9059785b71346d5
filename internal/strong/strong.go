// Package strong keeps the names that version 0.3.0 of contrib/resp imports from here, so that it builds
// and works with later versions of the store. Newer code uses package bridge.
package strong

import (
	"context"

	"example.com/kvstore/internal/coord"
)

// A Step holds the extra settings of a DB.Update that runs a Redis command. The alias is kept for contrib/resp
// 0.3.0.
type Step = coord.Step

// ErrNoBallot means that the update for a Redis command cannot use Paxos. The name is kept for contrib/resp 0.3.0.
var ErrNoBallot = coord.ErrNoBallot

type redisSettingsContextKey struct{}

// WithStep returns a context that passes a Redis command's settings to DB.Update.
func WithStep(ctx context.Context, redisSettings *Step) context.Context {
	return context.WithValue(ctx, redisSettingsContextKey{}, redisSettings)
}

// StepOf returns the Redis command's settings that WithStep stored in ctx, or nil.
func StepOf(ctx context.Context) *Step {
	s, _ := ctx.Value(redisSettingsContextKey{}).(*Step)
	return s
}
