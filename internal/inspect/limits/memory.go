package limits

import (
	"fmt"
	"strings"

	"example.com/kvstore/internal/base/cgroup"
	"example.com/kvstore/lsm/vfs"
)

// maxSystemFileBytes limits how much is read from a file in /proc or /sys. Such files do not report their size.
const maxSystemFileBytes = 16 << 10

// tightestMemoryLimit returns the usage and size of the memory limit that is closest to being reached, or zeros if
// none is known. A container's usage includes its other processes, its sockets and its tmpfs files.
func tightestMemoryLimit(system vfs.FS) (used, capacity int64) {
	read := func(name string) string { return readSystemFile(system, name) }
	used, known := parseAnonymousRSS(read("/proc/self/status"))
	capacity = system.Memory()
	if !known || capacity == 0 {
		return 0, 0
	}
	for _, limit := range cgroup.MemoryLimits(read) {
		held := limit.UnreclaimableBytes(read)
		if float64(held)/float64(limit.Bytes) > float64(used)/float64(capacity) {
			used = held
			capacity = limit.Bytes
		}
	}
	return used, capacity
}

// parseAnonymousRSS parses the contents of /proc/self/status and returns the anonymous resident memory, which the
// kernel cannot evict to a file.
func parseAnonymousRSS(status string) (bytes int64, known bool) {
	_, rest, _ := strings.Cut(status, "\nRssAnon:")
	_, err := fmt.Sscan(rest, &bytes)
	return bytes << 10, err == nil
}

// readSystemFile returns the contents of a file in /proc or /sys, or "" if it cannot be read.
func readSystemFile(system vfs.FS, name string) string {
	f, err := system.Open(name)
	if err != nil {
		return ""
	}
	defer f.Close()
	text := make([]byte, maxSystemFileBytes)
	n, _ := f.ReadAt(text, 0) // a short read is expected
	return string(text[:n])
}
