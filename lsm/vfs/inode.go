package vfs

import (
	"maps"
	"slices"
)

// An inode is an in-memory file or directory.
type inode struct {
	// originalName is the name under which the inode was created. It seeds the pseudo-random choice of which
	// changes survive a crash.
	originalName string
	ordinal      uint64 // number of changes so far
	links        int    // number of directory entries that refer to the node
	open         int    // number of open handles
	// The following fields are used only for files.
	cached  fileContent // content that readers see
	disk    fileContent // durable content
	pending []fileEdit  // unsynced edits, oldest first
	failed  []fileEdit  // edits dropped by a failed sync, which may be partly on disk
	// The following fields are used only for directories.
	entries      map[string]*inode // entries that readers see; nil for a file
	undo         []*dirOp          // unsynced operations, oldest first
	synced       uint64            // number of durable operations; the later ones are in undo
	survivingOps uint64            // set during a simulated crash: how many operations survive it
	syncErr      error             // sticky error from a failed SyncDir
}

func (n *inode) isDir() bool { return n.entries != nil }

// A fileEdit is a change of a file that is not durable yet.
type fileEdit struct {
	kind    editKind
	off     int64  // file offset, or the new size for editResize
	size    int64  // length for editAllocate
	data    []byte // bytes for editWrite
	ordinal uint64
	sum     uint64 // hash of the edit, computed lazily
}

type editKind uint8

const (
	editWrite editKind = iota
	editResize
	editAllocate
)

// A dirOp is one atomic change to a directory. A rename between directories is a pair of dirOps that survive a
// crash together or not at all.
type dirOp struct {
	dir       *inode
	seq       uint64 // sequence number within dir
	changes   []dirEntryChange
	otherHalf *dirOp
}

// A dirEntryChange records the old and new target of a directory entry, so that it can be undone.
type dirEntryChange struct {
	name          string
	before, after *inode // nil if the entry does not exist
}

func (n *inode) applyDirOp(changes ...dirEntryChange) *dirOp {
	op := &dirOp{dir: n, seq: n.ordinal, changes: changes}
	n.ordinal++
	for _, c := range changes {
		setEntry(n.entries, c.name, c.after)
	}
	n.undo = append(n.undo, op)
	return op
}

// markOpsDurable makes the directory's operations with sequence numbers below seq durable. As in a journal,
// committing an operation also commits all earlier operations in its directory.
func (n *inode) markOpsDurable(seq uint64) {
	if !n.isDir() || seq <= n.synced {
		return
	}
	done := seq - n.synced
	ops := n.undo[:done]
	n.undo = slices.Clone(n.undo[done:])
	n.synced = seq
	for _, op := range ops {
		if op.otherHalf != nil {
			op.otherHalf.dir.markOpsDurable(op.otherHalf.seq + 1)
		}
	}
}

// entriesAfterCrash returns the directory's entries with only its first survivingOps operations applied.
func (n *inode) entriesAfterCrash() map[string]*inode {
	if len(n.undo) == 0 {
		return n.entries
	}
	entries := maps.Clone(n.entries)
	for _, op := range slices.Backward(n.undo[n.survivingOps-n.synced:]) {
		for _, c := range slices.Backward(op.changes) {
			setEntry(entries, c.name, c.before)
		}
	}
	return entries
}

func setEntry(entries map[string]*inode, name string, n *inode) {
	if n == nil {
		delete(entries, name)
		return
	}
	entries[name] = n
}
