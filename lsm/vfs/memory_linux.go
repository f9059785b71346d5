package vfs

import (
	"os"
	"path"

	"golang.org/x/sys/unix"

	"example.com/kvstore/internal/base/cgroup"
)

// memoryBytes returns the machine's physical memory or the container's memory limit, whichever is lower.
func memoryBytes() int64 {
	var s unix.Sysinfo_t
	if unix.Sysinfo(&s) != nil {
		return containerLimit("/")
	}
	all := int64(uint64(s.Totalram) * uint64(s.Unit))
	if limit := containerLimit("/"); limit > 0 {
		all = min(all, limit)
	}
	return all
}

// containerLimit returns the lowest memory limit among this process's cgroups, or 0 if there is none. It reads the
// system files relative to root.
func containerLimit(root string) (lowest int64) {
	read := func(name string) string {
		text, _ := os.ReadFile(path.Join(root, name))
		return string(text)
	}
	for _, limit := range cgroup.MemoryLimits(read) {
		if lowest == 0 || limit.Bytes < lowest {
			lowest = limit.Bytes
		}
	}
	return lowest
}
