package probe

import (
	"context"
	"errors"
	"math"

	"example.com/kvstore"
	"example.com/kvstore/lsm"
	"example.com/kvstore/vclock"
)

// LoseStopped has the stopped node in dir, on o.FS, lose a key as if to damage. Its
// horizons stay as they were.
func LoseStopped(dir string, o *kvstore.Options, key string) error {
	tree, err := lsm.Open(DataDir(dir), &lsm.Options{FS: o.FS, MemoryBytes: 1 << 20})
	if err != nil {
		return err
	}
	token := lsm.Token([]byte(key))
	return errors.Join(tree.DropRange(token, token), tree.Doubt(token, token, false), tree.Close())
}

// StripStopped has the stopped node in dir strip all plain values that have a deadline, as if these had
// passed while its horizon stood still. It is not for strong writes, whose headers would go too.
func StripStopped(dir string) error {
	tree, err := lsm.Open(DataDir(dir), &lsm.Options{
		MemoryBytes:   1 << 20,
		Horizon:       func(uint64) vclock.Dot { return vclock.Dot{} },
		ExpiredBefore: func() int64 { return math.MaxInt64 },
	})
	if err != nil {
		return err
	}
	return errors.Join(tree.Flush(), tree.Compact(context.Background()), tree.Close())
}
