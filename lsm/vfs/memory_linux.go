package vfs

import (
	"os"
	"path"

	"golang.org/x/sys/unix"

	"example.com/kvstore/internal/base/cgroup"
)

// memoryBytes is what the machine has, or what this process's container may take if that
// is less.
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

// containerLimit is the lowest limit of the control groups that this process is in, 0 without any.
// The system's files are below root.
func containerLimit(root string) (lowest int64) {
	read := func(name string) string {
		text, _ := os.ReadFile(path.Join(root, name))
		return string(text)
	}
	for _, limit := range cgroup.Limits(read) {
		if lowest == 0 || limit.Bytes < lowest {
			lowest = limit.Bytes
		}
	}
	return lowest
}
