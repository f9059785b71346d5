package bridge

import "context"

// Clocks exposes a *kvstore.DB's comparison of the members' clocks. The type parameter stands for kvstore.Consistency.
type Clocks[Level any] interface {
	// AwaitTimeForTTL waits until DB.Time is fit to compute the expiry time of a write at the given level. It returns
	// at once unless the node's clock has just stepped, and waits for at most MaxClockOffset.
	AwaitTimeForTTL(ctx context.Context, key string, level Level)
}

// ClocksOf returns the Clocks of db, which must be a *kvstore.DB.
func ClocksOf[Level any](db any) Clocks[Level] { return UnwrapDB(db).(Clocks[Level]) }
