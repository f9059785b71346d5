// Package cgroup reads this process's memory limits and usage from Linux control groups (v1 or v2), which
// containers use. An unreadable or malformed file counts as no limit and no usage.
package cgroup

import (
	"path"
	"slices"
	"strconv"
	"strings"
)

// A ReadFileFunc returns the contents of the file at an absolute path, or "" if the file cannot be read.
type ReadFileFunc func(name string) string

// A MemoryLimit is a memory limit of a cgroup that contains this process.
type MemoryLimit struct {
	Bytes  int64
	dir    string
	layout *cgroupFSLayout
}

// A cgroupFSLayout holds the paths and names that differ between cgroup v1 and v2.
type cgroupFSLayout struct {
	root       string
	limitFiles []string
	// inheritedLimitStats names the memory.stat entry, if any, that holds the lowest limit of the cgroup and its
	// ancestors. It is needed because a container cannot read the files of its ancestor cgroups, such as that of
	// its Amazon ECS task.
	inheritedLimitStats []string
	// unreclaimableStats names the memory.stat entries for memory that counts towards the limit and, unlike the
	// page cache, cannot be evicted. The entries include descendant cgroups.
	unreclaimableStats []string
}

var (
	version1 = cgroupFSLayout{
		root:                "/sys/fs/cgroup/memory",
		limitFiles:          []string{"memory.limit_in_bytes"},
		inheritedLimitStats: []string{"hierarchical_memory_limit"},
		unreclaimableStats:  []string{"total_rss", "total_shmem"}, // Socket memory has a separate limit in v1.
	}
	version2 = cgroupFSLayout{
		root: "/sys/fs/cgroup",
		// memory.high counts as a limit, because the kernel severely throttles a process that exceeds it.
		limitFiles:         []string{"memory.max", "memory.high"},
		unreclaimableStats: []string{"anon", "shmem", "sock", "kernel_stack", "pagetables", "slab_unreclaimable"},
	}
)

// MemoryLimits returns the memory limits of the process's cgroups and all their ancestors.
//
// It always reads the root cgroup too. Inside a container, the container's cgroup is mounted as the root, whatever
// path /proc/self/cgroup shows.
func MemoryLimits(read ReadFileFunc) []MemoryLimit {
	all := slices.Concat(version2.readGroupLimits(read, "/"), version1.readGroupLimits(read, "/"))
	for line := range strings.Lines(read("/proc/self/cgroup")) {
		// Each line has the form "ID:controllers:path". The list of controllers is empty in cgroup v2.
		parts := strings.SplitN(strings.TrimSpace(line), ":", 3)
		switch {
		case len(parts) < 3:
		case parts[1] == "":
			all = append(all, version2.readNonRootLimits(read, parts[2])...)
		case slices.Contains(strings.Split(parts[1], ","), "memory"):
			all = append(all, version1.readNonRootLimits(read, parts[2])...)
		}
	}
	return all
}

// UnreclaimableBytes returns the memory used by the cgroup's processes that the kernel cannot free without
// swapping.
func (l MemoryLimit) UnreclaimableBytes(read ReadFileFunc) int64 {
	return sumMemoryStats(read, l.dir, l.layout.unreclaimableStats)
}

// sumMemoryStats returns the sum of the named lines of a group's memory.stat.
func sumMemoryStats(read ReadFileFunc, dir string, names []string) (bytes int64) {
	if len(names) == 0 {
		return 0
	}
	for line := range strings.Lines(read(path.Join(dir, "memory.stat"))) {
		name, number, _ := strings.Cut(line, " ")
		if slices.Contains(names, name) {
			bytes += parseBytes(number)
		}
	}
	return bytes
}

// readNonRootLimits returns the limits of a cgroup and its ancestors, except the root.
func (v *cgroupFSLayout) readNonRootLimits(read ReadFileFunc, group string) (all []MemoryLimit) {
	for group = path.Join("/", group); group != "/"; group = path.Dir(group) {
		all = append(all, v.readGroupLimits(read, group)...)
	}
	return all
}

func (v *cgroupFSLayout) readGroupLimits(read ReadFileFunc, group string) (all []MemoryLimit) {
	dir := path.Join(v.root, group)
	for _, name := range v.limitFiles {
		if bytes := parseBytes(read(path.Join(dir, name))); bytes > 0 {
			all = append(all, MemoryLimit{Bytes: bytes, dir: dir, layout: v})
		}
	}
	if bytes := sumMemoryStats(read, dir, v.inheritedLimitStats); bytes > 0 {
		all = append(all, MemoryLimit{Bytes: bytes, dir: dir, layout: v})
	}
	return all
}

// parseBytes parses a decimal byte count. It returns 0 for other text, such as "max".
func parseBytes(text string) int64 {
	n, err := strconv.ParseInt(strings.TrimSpace(text), 10, 64)
	if err != nil {
		return 0
	}
	return n
}
