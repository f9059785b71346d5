package table

import (
	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/vfs"
)

// aroundBytes is the size of what is read around a block, and its alignment.
const aroundBytes = 512 << 10

// around brings what surrounds a block into the page cache when the block is the
// first that is read there: a set of tables that fits in memory then warms up at the
// rate at which the disk reads in sequence, instead of that of single blocks. Nothing
// is asked for twice, so that it costs no more than to read the file once.
type around struct {
	allowed func() bool
	asked   base.Bits // a bit for each aroundBytes of the file
}

func newAround(bytes uint64, allowed func() bool) *around {
	return &around{allowed, base.NewBits(bytes / aroundBytes)}
}

// touch is called before what lies at off is read.
func (a *around) touch(f vfs.File, off uint64) {
	chunk := off / aroundBytes
	if a.asked.Has(chunk) || !a.allowed() || !a.asked.Add(chunk) {
		return
	}
	f.ReadAhead(int64(chunk*aroundBytes), aroundBytes)
}
