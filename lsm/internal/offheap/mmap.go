//go:build unix && !race

package offheap

import (
	"fmt"
	"unsafe"

	"golang.org/x/sys/unix"
)

func alloc(n int, lowLatency bool) []byte {
	b, err := unix.Mmap(-1, 0, n, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		return allocOnHeap(n)
	}
	if n >= HugeBytes {
		preferHugePages(b, lowLatency)
	}
	return b
}

func free(b []byte) {
	if isOnHeap(b) {
		poison(b)
		return
	}
	if TrapsUseAfterFree {
		// Keep the addresses reserved but inaccessible, so that every later access faults.
		if unix.Madvise(b, unix.MADV_DONTNEED) == nil && unix.Mprotect(b, unix.PROT_NONE) == nil {
			return
		}
	}
	if err := unix.Munmap(b); err != nil {
		panic(fmt.Sprintf("offheap: freeing %d bytes that were never allocated or were already freed: %v", len(b), err))
	}
}

// discard returns part's pages to the OS. It keeps them if part is not aligned to the system page size, which may
// exceed pageBytes.
func discard(part []byte) {
	poison(part)
	page := uintptr(unix.Getpagesize())
	if uintptr(unsafe.Pointer(unsafe.SliceData(part)))%page == 0 && uintptr(len(part))%page == 0 {
		preferSmallPages(part)
		_ = unix.Madvise(part, unix.MADV_DONTNEED)
	}
}
