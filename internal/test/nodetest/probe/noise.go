package probe

import (
	"fmt"
	"math/rand/v2"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/lsm"
	"example.com/kvstore/vclock"
)

// FillNoise is Fill with values that do not compress and are stamped just before now. All nodes get the same.
func FillNoise(db *kvstore.DB, now time.Time, n, size int) error {
	defer forgetSums(db)
	noise := rand.NewChaCha8([32]byte{})
	for i := range n {
		key, value := fmt.Appendf(nil, "key-%012d", i), make([]byte, size)
		_, _ = noise.Read(value)
		dot := vclock.Dot{Stamp: vclock.NewStamp(now) - uint64(i), Actor: 1}
		if err := tree(db).Apply([]lsm.Record{{Token: lsm.Token(key), Key: key, Min: dot, Max: dot, Kind: lsm.Value, Value: value}}); err != nil {
			return err
		}
	}
	return nil
}
