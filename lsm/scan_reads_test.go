package lsm

import (
	"errors"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/vfs"
)

// An announcementCounter is a file system that counts the calls of ReadAhead that reach further into their file.
type announcementCounter struct {
	vfs.FS
	calls atomic.Int64
}

func (c *announcementCounter) Create(name string) (vfs.File, error) {
	f, err := c.FS.Create(name)
	return &announcedFile{File: f, counter: c}, err
}

type announcedFile struct {
	vfs.File
	counter *announcementCounter
	end     atomic.Int64
}

func (f *announcedFile) ReadAhead(off, n int64) {
	if f.end.Load() < off+n {
		f.end.Store(off + n)
		f.counter.calls.Add(1)
	}
}

func TestLongScanAnnouncesOnlyItsBeginning(t *testing.T) {
	const records = 2000
	for _, recordsPerPage := range []int{records, 100, 7} {
		synctest.Test(t, func(t *testing.T) {
			fsys := &announcementCounter{FS: vfs.NewMem(1)}
			tree := open(t, &Options{FS: fsys, Slices: 4, pick: neverPick})
			defer tree.Close()
			for i := range records {
				putRandom(t, tree, string(key(i)), 2000, 0)
			}
			require.NoError(t, tree.Flush())
			synctest.Wait()
			fsys.calls.Store(0)

			var from uint64
			for seen := 0; seen < records; {
				for r, err := range tree.Scan(from, math.MaxUint64) {
					require.NoError(t, err)
					from = r.Token + 1
					seen++
					if seen%recordsPerPage == 0 {
						break
					}
				}
			}
			require.Positive(t, fsys.calls.Load())
			require.LessOrEqual(t, fsys.calls.Load(), int64(12), "pages of %d", recordsPerPage)
		})
	}
}

func TestScansOfLargeAndSmallValuesMatchAModel(t *testing.T) {
	const keys, runs, largeBytes = 40, 5, 70 << 10
	for seed := range byte(4) {
		synctest.Test(t, func(t *testing.T) {
			source := rand.NewChaCha8([32]byte{seed})
			random := rand.New(source)
			var readsUntilFault atomic.Int64
			readsUntilFault.Store(math.MaxInt64)
			fsys := vfs.Faulty(vfs.NewMem(1), func(op vfs.Op) error {
				if op.Kind != vfs.OpRead || op.Len < largeBytes {
					return nil
				}
				// A read is retried once, so two must fail.
				if left := readsUntilFault.Add(-1); left == 0 || left == -1 {
					return errors.New("the read fails")
				}
				return nil
			})
			tree := open(t, &Options{FS: fsys, Slices: 2, pick: neverPick})
			defer tree.Close()
			want := map[uint64]string{}
			for range runs {
				require.NoError(t, tree.Flush())
				dropped := Token(key(random.IntN(keys)))
				require.NoError(t, tree.DropRange(dropped, dropped))
				delete(want, dropped)
				for range keys / 2 {
					k := key(random.IntN(keys))
					value := make([]byte, 8+random.IntN(2)*largeBytes)
					source.Read(value)
					require.NoError(t, tree.Put(k, value))
					want[Token(k)] = string(value)
				}
			}
			synctest.Wait()

			tokens := slices.Sorted(maps.Keys(want))
			for first := range tokens {
				rest := tokens[first : first+1+random.IntN(len(tokens)-first)]
				readsUntilFault.Store(1 + random.Int64N(keys))
				failed := false
				for r, err := range tree.Scan(rest[0], rest[len(rest)-1]) {
					if err != nil {
						failed = true
						break
					}
					require.Equal(t, rest[0], r.Token)
					require.True(t, want[r.Token] == string(r.Value), "a stale value")
					rest = rest[1:]
				}
				require.Equal(t, readsUntilFault.Swap(math.MaxInt64) <= 0, failed)
				require.True(t, failed || len(rest) == 0, "the scan ended early")
			}
		})
	}
}
