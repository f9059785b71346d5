package watch

import (
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/wire"
)

// FilterOf gives the filter that the options of a watch name. Each is "" if it was not given.
func FilterOf(key, prefix, scanCursor string) (wire.Filter, error) {
	switch {
	case scanCursor != "":
		return wire.Filter{}, errs.Invalidf("a watch cannot go on from the cursor of a scan; give that of an event")
	case key != "" && prefix != "":
		return wire.Filter{}, errs.Invalidf("watch a key, a group or a prefix, not several")
	case key != "":
		return wire.Filter{Key: key}, nil
	}
	return wire.Filter{Key: prefix, Prefix: true}, nil
}

// LevelOf gives the level of a watch's reads, among so many owners: the one that it names, else
// that of reads, raised as far as it must be for them to meet the writes.
func LevelOf(named, ofReads coord.Level, owners int) (coord.Level, error) {
	fits := func(l coord.Level) bool {
		return l == coord.Quorum || l == coord.All || l == coord.LocalQuorum || l == coord.EachQuorum ||
			l > coord.AtLeast && int(l-coord.AtLeast) > owners/2
	}
	switch {
	case fits(named):
		return named, nil
	case named != coord.Default:
		return named, errs.Invalidf("a watch cannot read at the level %q; use quorum, local quorum, each quorum or all", named)
	case fits(ofReads):
		return ofReads, nil
	case ofReads == coord.LocalOne:
		return coord.LocalQuorum, nil
	}
	return coord.Quorum, nil
}
