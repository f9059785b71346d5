package vfstest

import (
	"math"
	"math/bits"
	"sync/atomic"

	"example.com/kvstore/lsm/vfs"
)

// Hooks returns a hook that calls each of hooks in turn and stops at the first error.
func Hooks(hooks ...vfs.Hook) vfs.Hook {
	return func(op vfs.Op) error {
		for _, hook := range hooks {
			if err := hook(op); err != nil {
				return err
			}
		}
		return nil
	}
}

// Nth returns a hook that calls hook only for the i-th operation whose kind matches, counting from 0:
//
//	vfstest.Nth(i, vfs.Kind.Changes, func(vfs.Op) error { return vfs.ErrInjected })
func Nth(i int, match func(vfs.Kind) bool, hook vfs.Hook) vfs.Hook {
	var n atomic.Int64
	return func(op vfs.Op) error {
		if match(op.Kind) && n.Add(1)-1 == int64(i) {
			return hook(op)
		}
		return nil
	}
}

// FailSync returns a hook that fails the i-th sync, counting both file and directory syncs from 0. On a Mem, the
// unsynced data is then lost. The pages argument selects whether a file's data disappears at once or at the next
// crash.
func FailSync(i int, pages vfs.Pages) vfs.Hook {
	return Nth(i, vfs.Kind.Syncs, func(vfs.Op) error { return &vfs.SyncError{Pages: pages, Err: vfs.ErrInjected} })
}

// CrashAt returns a hook that calls visit with the result of m.Crash just before the i-th operation that changes m,
// counting from 0. The workload continues unaffected.
func CrashAt(m *vfs.Mem, seed uint64, i int, visit func(*vfs.Mem)) vfs.Hook {
	return Nth(i, vfs.Kind.Changes, func(vfs.Op) error {
		visit(m.Crash(seed))
		return nil
	})
}

// CrashEach returns a hook that calls visit with the result of m.Crash before each operation that changes m, so one
// run of a workload yields all its crash points. A crash during an operation is covered by the crash before the
// next one. visit runs on the operation's goroutine, so it needs a lock if the workload is concurrent, as an LSM
// tree is.
func CrashEach(m *vfs.Mem, seed uint64, visit func(vfs.Op, *vfs.Mem)) vfs.Hook {
	return func(op vfs.Op) error {
		if op.Kind.Changes() {
			visit(op, m.Crash(seedForOp(seed, op)))
		}
		return nil
	}
}

// seedForOp derives an independent seed for each operation, with the finalizer of SplitMix64.
func seedForOp(seed uint64, op vfs.Op) uint64 {
	h := (bits.RotateLeft64(seed, 25) ^ op.N) + 0x9e3779b97f4a7c15
	h = (h ^ h>>30) * 0xbf58476d1ce4e5b9
	h = (h ^ h>>27) * 0x94d049bb133111eb
	return h ^ h>>31
}

// A Tally counts operations. Use its Note method as a Hook.
type Tally struct {
	n [math.MaxUint8 + 1]atomic.Int64
}

// Note counts op.
func (t *Tally) Note(op vfs.Op) error {
	t.n[op.Kind].Add(1)
	return nil
}

// Count returns the number of operations so far whose kind matches, as in t.Count(vfs.Kind.Syncs).
func (t *Tally) Count(match func(vfs.Kind) bool) int {
	total := 0
	for k := range t.n {
		if match(vfs.Kind(k)) {
			total += int(t.n[k].Load())
		}
	}
	return total
}
