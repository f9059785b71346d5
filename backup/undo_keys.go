package backup

import (
	"context"
	"iter"
	"strings"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/group"
)

// Keys selects the keys that [Archive.UndoKeys] reverts. It needs a Prefix, a Group or a GroupPrefix.
type Keys struct {
	// Prefix selects the keys that begin with this string. If Group is set, Prefix is matched against the names
	// within that group.
	Prefix string
	// Group selects the keys of one group. It is a pointer because the empty string is a valid group.
	Group *kvstore.Group
	// GroupPrefix selects all groups whose names begin with it. It cannot be combined with Prefix or Group.
	GroupPrefix string
	// IncludeRenewed also deletes the keys that only got a later expiry, if their earlier expiry has passed. That
	// reverts a TTL that was raised by mistake, but also ends the sessions that users renewed in the period.
	IncludeRenewed bool
}

// keysFromScanOption returns the key selection for a kvstore.Group or kvstore.Prefix option. For any other option it returns
// the zero Keys, which Undo rejects.
func keysFromScanOption(scope kvstore.ScanOption) Keys {
	call, _ := kvstore.CallOf([]kvstore.ScanOption{scope})
	if name, ok := group.ParsePrefix(call.Prefix); ok {
		return Keys{Group: new(kvstore.Group(name))}
	}
	return Keys{Prefix: call.Prefix}
}

func (k Keys) contains(key string) bool {
	g, name, inGroup := kvstore.SplitKey(key)
	switch {
	case k.GroupPrefix != "":
		return inGroup && strings.HasPrefix(string(g), k.GroupPrefix)
	case k.Group != nil:
		return inGroup && g == *k.Group && strings.HasPrefix(name, k.Prefix)
	}
	return strings.HasPrefix(key, k.Prefix)
}

// scan iterates over the keys in s that k selects, including deleted and expired keys.
//
// A Prefix alone does not select the keys in a kvstore.Group whose name has that prefix. scan yields those keys
// anyway, so that Undo can report them as skipped.
func (k Keys) scan(ctx context.Context, s *Snapshot) iter.Seq2[kvstore.Item, error] {
	lo, hi := group.TokenRange("")
	if k.Group != nil {
		lo, hi = group.TokenRange(group.Prefix(string(*k.Group)))
	}
	prefixOnly := k == Keys{Prefix: k.Prefix}
	omitted := Keys{GroupPrefix: k.Prefix}
	return s.scanTokenRange(ctx, lo, hi, func(raw []byte) bool {
		key := string(raw)
		return k.contains(key) || (prefixOnly && omitted.contains(key))
	})
}
