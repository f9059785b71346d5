package run

import (
	"io/fs"
	"math"
	"math/big"
	"os"
	"path"
	"runtime"
	"slices"
	"strconv"
	"strings"
)

// systemFiles is the root file system, for reading /proc and /sys on Linux.
var systemFiles = os.DirFS("/")

// AvailableCores returns how many cores the process can keep busy, which may be a fraction. GOMAXPROCS alone is not
// accurate: Go rounds a container's limit up, to at least two, and users may set any value.
func AvailableCores() float64 {
	return min(float64(runtime.GOMAXPROCS(0)), coresAllowed(systemFiles, runtime.NumCPU()))
}

// coresAllowed returns how many cores the CPU affinity and cgroup limits allow, according to /proc and /sys under
// root. It returns coresAtStartup if those files are missing.
func coresAllowed(root fs.FS, coresAtStartup int) float64 {
	cores := float64(coresAtStartup)
	if bound := strings.Count(cpuAffinityMask(root).Text(2), "1"); bound > 0 {
		cores = float64(bound)
	}
	for line := range strings.Lines(readText(root, "proc/self/cgroup")) {
		// Each line has the form ID:controllers:path. The controllers are empty for cgroup v2.
		parts := strings.SplitN(strings.TrimSpace(line), ":", 3)
		if len(parts) < 3 || (parts[1] != "" && !slices.Contains(strings.Split(parts[1], ","), "cpu")) {
			continue
		}
		// The limits of all ancestor cgroups apply too. Inside a container, the container's cgroup is mounted as
		// the root, whatever path the kernel reports.
		for group := path.Join("/", parts[2]); ; group = path.Dir(group) {
			cores = min(cores, cgroupCPULimit(root, parts[1], group))
			if group == "/" {
				break
			}
		}
	}
	return cores
}

// cpuAffinityMask returns a mask with a bit for each core that the process may run on, or zero if that is unknown.
func cpuAffinityMask(root fs.FS) *big.Int {
	_, rest, _ := strings.Cut(readText(root, "proc/self/status"), "\nCpus_allowed:")
	text, _, _ := strings.Cut(rest, "\n")
	mask, ok := new(big.Int).SetString(strings.ReplaceAll(strings.TrimSpace(text), ",", ""), 16)
	if !ok {
		return new(big.Int)
	}
	return mask
}

// cgroupCPULimit returns one cgroup's CPU quota in cores, or +Inf if it has none or the quota cannot be read.
func cgroupCPULimit(root fs.FS, controllers, group string) float64 {
	dir := path.Join("sys/fs/cgroup", controllers, group)
	quota, period, _ := strings.Cut(readText(root, path.Join(dir, "cpu.max")), " ")
	if controllers != "" {
		quota = readText(root, path.Join(dir, "cpu.cfs_quota_us"))
		period = readText(root, path.Join(dir, "cpu.cfs_period_us"))
	}
	// An unlimited quota is written as "max" or -1. Both leave q at or below zero.
	q, _ := strconv.ParseInt(quota, 10, 64)
	p, _ := strconv.ParseInt(period, 10, 64)
	if q <= 0 || p <= 0 {
		return math.Inf(1)
	}
	return float64(q) / float64(p)
}

func readText(root fs.FS, name string) string {
	text, _ := fs.ReadFile(root, name)
	return strings.TrimSpace(string(text))
}
