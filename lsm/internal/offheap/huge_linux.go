//go:build linux && !race

package offheap

import (
	"math"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// slowHugePageFault is the duration above which a huge page fault may count as slow. The kernel needs less than
	// this to zero a huge page that is readily available.
	slowHugePageFault = 500 * time.Microsecond
	// When huge pages turn out to be slow to fault in, AllocLowLatency skips its next hugePageBackoff requests for
	// them.
	hugePageBackoff = 63

	smallPagesPerHuge = HugeBytes / pageBytes
	probePages        = 16 // number of small pages touched in each timing probe
	probes            = 4
)

var (
	// backoffRemaining is how many more times AllocLowLatency will avoid huge pages, because they were recently
	// slow to fault in. It can go negative.
	backoffRemaining atomic.Int64
	lastFaultWasSlow atomic.Bool
)

// preferHugePages asks the kernel to back b with huge pages, which need one fault and one TLB entry per 2 MiB. It
// is harmless if the kernel declines.
//
// Whether huge pages are faster depends on the machine. In a virtual machine that returns free memory to its host
// (free page reporting, ballooning), one huge page fault can be slower than the equivalent small ones. Where the
// host handles every fault, huge pages are faster.
//
// If lowLatency is set, the function therefore times the first fault. After two slow faults in a row, the next
// low-latency allocations use small pages. A single slow fault could be just a preemption.
func preferHugePages(b []byte, lowLatency bool) {
	if lowLatency && backoffRemaining.Add(-1) >= 0 {
		return
	}
	_ = unix.Madvise(b, unix.MADV_HUGEPAGE)
	if !lowLatency {
		return
	}
	took := timePageFaults(b[:1])
	slow := took > slowHugePageFault && took > smallPageFaultTime()
	wasSlow := lastFaultWasSlow.Swap(slow)
	if wasSlow && slow {
		backoffRemaining.Store(hugePageBackoff)
	}
}

// timePageFaults touches every page of b and returns the elapsed time.
func timePageFaults(b []byte) time.Duration {
	began := time.Now()
	for at := 0; at < len(b); at += pageBytes {
		b[at] = 0
	}
	return time.Since(began)
}

// smallPageFaultTime estimates the time to fault in HugeBytes as small pages. It takes the best of a few tries,
// because the thread may be preempted.
var smallPageFaultTime = sync.OnceValue(func() time.Duration {
	best := time.Duration(math.MaxInt64)
	for range probes {
		b, err := unix.Mmap(-1, 0, probePages*pageBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
		if err != nil {
			return 0
		}
		best = min(best, timePageFaults(b))
		_ = unix.Munmap(b)
	}
	return best * (smallPagesPerHuge / probePages)
})

// preferSmallPages keeps the kernel from merging b back into a huge page, which would make all of it resident.
func preferSmallPages(b []byte) { _ = unix.Madvise(b, unix.MADV_NOHUGEPAGE) }

// prefault asks the kernel to allocate all pages of b now, instead of on first access. It has no effect before
// Linux 5.14.
func prefault(b []byte) { _ = unix.Madvise(b, unix.MADV_POPULATE_WRITE) }
