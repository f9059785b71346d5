package bridge

import (
	"context"
	"log/slog"
	"time"

	"example.com/kvstore/internal/base/settings"
	"example.com/kvstore/replica"
)

// This file has what the store's own packages and kvctl need of the root package.

// A Member has the calls of a *kvstore.DB that serve those packages. Its methods of the same names document them.
type Member interface {
	Intent(ctx context.Context) (intent []byte, epoch uint64, err error)
	SwapIntent(ctx context.Context, epoch uint64, intent []byte) (swapped bool, err error)
	Announce(service, addr string)
	Services(ctx context.Context, service string) (map[string]string, error)
	RecentLog() []slog.Record
}

// MemberOf gives the Member of a *kvstore.DB.
func MemberOf(db any) Member { return Wrap(db).(interface{ Member() Member }).Member() }

// Options has the settings of a *kvstore.Options that it does not export.
type Options interface {
	// GiveDoubts has the nodes that are opened with the options tell these doubts.
	GiveDoubts(*settings.Doubts)
	// UpToFormat is documented in package older.
	UpToFormat(format int)
}

// OptionsOf gives the Options of a *kvstore.Options.
func OptionsOf(options any) Options { return Wrap(options).(Options) }

// AdviceBeyondFields gives the Advice of a *kvstore.Status without what its other fields tell, for a reader
// who is shown those in other words.
func AdviceBeyondFields(status any) string { return Wrap(status).(func() string)() }

// ItemOf gives the kvstore.Item of a record at a time. The item shares no memory with the record.
func ItemOf[Item any](r *replica.KeyRecord, at time.Time) (Item, error) {
	return Wrap(r).(func(time.Time) (Item, error))(at)
}
