package coord

import (
	"context"
	"fmt"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/coord/session"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// levelIn is the level at which a call for the key must be made: the one asked for, or Quorum if
// that is higher and the session has no room for the key. s may be nil.
func (c *Coordinator) levelIn(s *session.Session, key string, level Level) Level {
	v := c.cluster.View()
	if s.HasRoom(key) || v == nil {
		return level
	}
	owners := len(v.Ring.Owners(v.Partition(bytesOf(key))))
	if need, err := level.Required(owners); err == nil && need < replica.Majority(owners) && level != EachQuorum {
		return Quorum
	}
	return level
}

// getInSession reads at the level, and then at higher ones while the answer lacks what the
// context's session has seen.
func (c *Coordinator) getInSession(ctx context.Context, key string, level Level) (Found, error) {
	s := session.Of(ctx)
	if s == nil {
		return c.get(ctx, key, level)
	}
	for _, l := range [...]Level{c.levelIn(s, key, level), Quorum, All} {
		got, err := c.get(ctx, key, l)
		if err != nil || got.purgedUpTo > 0 && s.Max(key).Stamp <= got.purgedUpTo { // what it saw was deleted
			return got, err
		}
		set, err := got.Set()
		if version := (vclock.Version{Past: set.History}); err != nil {
			return Found{}, err
		} else if s.Covered(key, version) {
			s.Note(key, version)
			return got, nil
		}
	}
	f := Failure{Op: OpGet, Key: key, Level: level}
	return Found{}, f.Because(fmt.Errorf("%w: no owner that answered has what the session has seen", errs.Unavailable))
}
