package kvstore

import (
	"fmt"

	"example.com/kvstore/internal/limits"
	"example.com/kvstore/internal/wording"
	"example.com/kvstore/lsm/vfs"
)

// A Limit is how much a node uses of something that can run out. It is measured every 10 s.
type Limit struct {
	// Resource is one of
	//
	//	"disk"         its tables and the room to merge them, out of its tables and the free space
	//	"cold disk"    the same for Options.ColdDir
	//	"indexes"      indexes and filters, out of their share of Options.MemoryBytes
	//	"watches"      out of Options.WatchBytes
	//	"memory"       of the whole process, out of the machine's or container's; on Linux
	//	"descriptors"  of the whole process; on Linux
	Resource string
	// Used and Most are bytes, or a number of descriptors.
	Used, Most int64
	// Near holds from 85 % on, until the use is below 80 %. The log says when it changes.
	Near bool
	// Advice says what happens at the limit, and what to change. It is for people.
	Advice string
}

// String is one line.
func (l Limit) String() string {
	if l.Resource == "descriptors" {
		return fmt.Sprintf("%s, %d of %d: %s", l.Resource, l.Used, l.Most, l.Advice)
	}
	return fmt.Sprintf("%s, %.1f of %.1f MB: %s", l.Resource, float64(l.Used)/1e6, float64(l.Most)/1e6, l.Advice)
}

func (db *DB) watchLimits() {
	g := limits.Gauges{FS: db.opts.FS, Dir: db.store.Dir(), ColdDir: db.opts.ColdDir, Engine: db.store.Engine().Metrics,
		Watched: func() int64 { return db.watches.Metrics().Bytes }, WatchBytes: db.opts.WatchBytes, MemoryBytes: db.opts.MemoryBytes}
	if db.opts.Seed == 0 { // a repeatable run does not depend on its process
		g.System, g.MaxFiles = vfs.OS, vfs.MaxFiles
	}
	db.limits.Start(db.life, g)
}

// readLimits gives all, or only those that are near.
func (db *DB) readLimits(reader wording.Reader, all bool) (found []Limit) {
	for _, r := range db.limits.Readings() {
		if all || r.Near {
			r.Advice = reader.Of(r.Advice)
			found = append(found, Limit(r))
		}
	}
	return found
}
