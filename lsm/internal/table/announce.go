package table

import "sync/atomic"

const (
	// shortScanBytes is the length from which a scan gains from the kernel's read-ahead.
	shortScanBytes = 1 << 20
	// A request ends at a multiple of announceAlignment, so that small windows share a device operation.
	announceAlignment = 128 << 10
)

// A scanPosition says where the most recent scan of a table stopped. It is only a hint, so scans may race for it.
type scanPosition struct {
	offset, scannedBytes atomic.Uint64
}

// bytesBefore returns how much that scan had read before offset, or 0 if offset cannot begin its next page.
func (p *scanPosition) bytesBefore(offset uint64) uint64 {
	end := p.offset.Load()
	if offset > end || end-offset > largestReadBytes {
		return 0
	}
	scanned := p.scannedBytes.Load()
	return scanned - min(scanned, end-offset)
}

// announceWindow requests the window explicitly while the scan is short. Linux would otherwise read ahead and mark a
// page. Whoever reads that page later starts the next read-ahead, and so on to the end of the table.
func (it *Iter) announceWindow(isFirstWindow bool) {
	last := &it.r.lastScan
	if isFirstWindow {
		it.ScannedBytes = max(it.ScannedBytes, last.bytesBefore(it.from))
	}
	// A first read inside a file starts no read-ahead, unless the kernel sees that it continues an earlier scan.
	isIsolated := it.ScannedBytes == 0 && it.next > 0
	hasMoreBlocks := it.windowEnd < it.end
	end := it.from + uint64(len(it.window))
	if !isIsolated && it.ScannedBytes < shortScanBytes {
		requestEnd := end
		if it.ScannedBytes > 0 && hasMoreBlocks {
			requestEnd += announceAlignment - end%announceAlignment
		}
		it.r.f.ReadAhead(int64(it.from), int64(requestEnd-it.from))
	}
	it.ScannedBytes += uint64(len(it.window))
	if !isIsolated || hasMoreBlocks {
		last.offset.Store(end)
		last.scannedBytes.Store(it.ScannedBytes)
	}
}
