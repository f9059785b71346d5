// Package cgroup reads what Linux's control groups, of either version, say about the memory of this process.
// A container is such a group. What cannot be read or understood is no limit and no use.
package cgroup

import (
	"path"
	"slices"
	"strconv"
	"strings"
)

// A Reader gives the text of a file by its absolute name, or nothing if it cannot be read.
type Reader func(name string) string

// A Limit bounds the memory of a group that this process is in.
type Limit struct {
	Bytes  int64
	dir    string
	layout *fileLayout
}

// A fileLayout has the names that differ between the two versions of control groups.
type fileLayout struct {
	root       string
	limitFiles []string // files
	// inheritedLimitStats is the line of memory.stat, if any, with the lowest limit of the group and all groups above
	// it. A container cannot see those groups, such as that of an ECS task.
	inheritedLimitStats []string
	// unreclaimableStats are the lines of memory.stat that count towards the limit, and that the system cannot free
	// by writing or dropping cached files. They include the groups below.
	unreclaimableStats []string
}

var (
	version1 = fileLayout{
		root:                "/sys/fs/cgroup/memory",
		limitFiles:          []string{"memory.limit_in_bytes"},
		inheritedLimitStats: []string{"hierarchical_memory_limit"},
		unreclaimableStats:  []string{"total_rss", "total_shmem"}, // Sockets have a limit of their own.
	}
	version2 = fileLayout{
		root:               "/sys/fs/cgroup",
		limitFiles:         []string{"memory.max", "memory.high"}, // Beyond the latter the process hardly runs.
		unreclaimableStats: []string{"anon", "shmem", "sock", "kernel_stack", "pagetables", "slab_unreclaimable"},
	}
)

// Limits returns those of the process's groups, and of all groups above them.
//
// Seen from within a container, the container's own group is the topmost one, whatever path
// the kernel names.
func Limits(read Reader) []Limit {
	all := slices.Concat(version2.readGroupLimits(read, "/"), version1.readGroupLimits(read, "/"))
	for line := range strings.Lines(read("/proc/self/cgroup")) {
		// A line has a number, the controllers (none in version 2), and the path.
		parts := strings.SplitN(strings.TrimSpace(line), ":", 3)
		switch {
		case len(parts) < 3:
		case parts[1] == "":
			all = append(all, version2.limitsBelowRoot(read, parts[2])...)
		case slices.Contains(strings.Split(parts[1], ","), "memory"):
			all = append(all, version1.limitsBelowRoot(read, parts[2])...)
		}
	}
	return all
}

// UnreclaimableBytes is what all processes of the group have in memory that only swapping could free.
func (l Limit) UnreclaimableBytes(read Reader) int64 {
	return sumStat(read, l.dir, l.layout.unreclaimableStats)
}

// sumStat returns the sum of the named lines of a group's memory.stat.
func sumStat(read Reader, dir string, names []string) (bytes int64) {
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

// limitsBelowRoot gives the limits of a group and of those above it, but for the topmost.
func (v *fileLayout) limitsBelowRoot(read Reader, group string) (all []Limit) {
	for group = path.Join("/", group); group != "/"; group = path.Dir(group) {
		all = append(all, v.readGroupLimits(read, group)...)
	}
	return all
}

func (v *fileLayout) readGroupLimits(read Reader, group string) (all []Limit) {
	dir := path.Join(v.root, group)
	for _, name := range v.limitFiles {
		if bytes := parseBytes(read(path.Join(dir, name))); bytes > 0 {
			all = append(all, Limit{Bytes: bytes, dir: dir, layout: v})
		}
	}
	if bytes := sumStat(read, dir, v.inheritedLimitStats); bytes > 0 {
		all = append(all, Limit{Bytes: bytes, dir: dir, layout: v})
	}
	return all
}

// parseBytes gives 0 for what is no number, such as "max".
func parseBytes(text string) int64 {
	n, err := strconv.ParseInt(strings.TrimSpace(text), 10, 64)
	if err != nil {
		return 0
	}
	return n
}
