package limits

import (
	"fmt"
	"strings"

	"example.com/kvstore/internal/base/cgroup"
	"example.com/kvstore/lsm/vfs"
)

// maxSystemFileBytes is how much is read of a file of /proc or /sys, which tells no size.
const maxSystemFileBytes = 16 << 10

// tightestMemoryLimit gives the use and the size of the limit of memory that is nearest; 0 if none is known. A
// container's limit also counts its other processes, its sockets and its files in tmpfs.
func tightestMemoryLimit(system vfs.FS) (used, most int64) {
	read := func(name string) string { return readSystemFile(system, name) }
	used, known := privateMemory(read("/proc/self/status"))
	most = system.Memory()
	if !known || most == 0 {
		return 0, 0
	}
	for _, limit := range cgroup.Limits(read) {
		held := limit.Held(read)
		if float64(held)/float64(limit.Bytes) > float64(used)/float64(most) {
			used = held
			most = limit.Bytes
		}
	}
	return used, most
}

// privateMemory is what a process with that status has in memory that the system cannot write back to a file.
func privateMemory(status string) (bytes int64, known bool) {
	_, rest, _ := strings.Cut(status, "\nRssAnon:")
	_, err := fmt.Sscan(rest, &bytes)
	return bytes << 10, err == nil
}

// readSystemFile gives nothing if the file cannot be read.
func readSystemFile(system vfs.FS, name string) string {
	f, err := system.Open(name)
	if err != nil {
		return ""
	}
	defer f.Close()
	text := make([]byte, maxSystemFileBytes)
	n, _ := f.ReadAt(text, 0) // It is shorter.
	return string(text[:n])
}
