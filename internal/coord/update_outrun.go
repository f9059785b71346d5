package coord

import (
	"context"
	"slices"
	"time"

	"example.com/kvstore/internal/coord/session"
	"example.com/kvstore/internal/coord/siblings"
	"example.com/kvstore/vclock"
)

// A causal Update reads again whenever it meets a new ballot, and on a busy counter, set or map the next change arrives
// before its write. Such an Update therefore takes a ballot too, which gets its turn among the changes.

// maxLossesToChanges is the number of conflicts with such changes after which a causal Update takes a ballot.
const maxLossesToChanges = 2

// holdsStateOfBallot reports whether set is a counter, set or map that a ballot has proposed.
func holdsStateOfBallot(set vclock.Set, now time.Time) bool {
	isProposed := func(s vclock.Sibling) bool { return s.Dot.Strong() }
	return slices.ContainsFunc(set.Siblings, isProposed) && areCRDTsOfSameKind(siblings.LiveValues(set, now))
}

// isOutrunByChanges reports whether the Update should take a ballot. It must not have stored a write, which the ballot
// would show to the function.
func (u *causalUpdate) isOutrunByChanges() bool {
	return u.lossesToChanges >= maxLossesToChanges && u.stored.IsZero()
}

// finishWithBallot performs the Update under a ballot, after the given number of runs of change.
func (u *causalUpdate) finishWithBallot(ctx context.Context, change UpdateFunc, runs int) (*UpdateResult, error) {
	u.unlockKey()
	w := Write{Op: OpUpdate, Key: u.key, Options: u.options, Place: u.place}
	w.Level = u.coord.levelForSession(session.FromContext(ctx), u.key, w.Level)
	wrote, err := u.coord.updateStrong(ctx, &w, change, runs)
	return &wrote, err
}
