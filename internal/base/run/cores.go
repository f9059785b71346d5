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

// systemFiles has what Linux tells of the process and the machine.
var systemFiles = os.DirFS("/")

// Cores is how many cores the process can keep busy; it may be a fraction. GOMAXPROCS alone does
// not tell: Go rounds a container's limit up, to two at least, and users may set any number.
func Cores() float64 {
	return min(float64(runtime.GOMAXPROCS(0)), coresAllowed(systemFiles, runtime.NumCPU()))
}

// coresAllowed is what Linux, whose files are in root, lets the process use now. atStart is the
// number of its cores when it started, which has to do where those files are absent.
func coresAllowed(root fs.FS, atStart int) float64 {
	cores := float64(atStart)
	if bound := strings.Count(cpuAffinityMask(root).Text(2), "1"); bound > 0 {
		cores = float64(bound)
	}
	for line := range strings.Lines(readText(root, "proc/self/cgroup")) {
		// A number, the controllers (none: version 2), and the path.
		parts := strings.SplitN(strings.TrimSpace(line), ":", 3)
		if len(parts) < 3 || (parts[1] != "" && !slices.Contains(strings.Split(parts[1], ","), "cpu")) {
			continue
		}
		// The limit of any group above holds too. Within a container the container's own group is
		// the topmost one, whatever path the kernel names.
		for group := path.Join("/", parts[2]); ; group = path.Dir(group) {
			cores = min(cores, cgroupCPULimit(root, parts[1], group))
			if group == "/" {
				break
			}
		}
	}
	return cores
}

// cpuAffinityMask has a bit for each core that the process is bound to, or none if that is unknown.
func cpuAffinityMask(root fs.FS) *big.Int {
	_, rest, _ := strings.Cut(readText(root, "proc/self/status"), "\nCpus_allowed:")
	text, _, _ := strings.Cut(rest, "\n")
	mask, ok := new(big.Int).SetString(strings.ReplaceAll(strings.TrimSpace(text), ",", ""), 16)
	if !ok {
		return new(big.Int)
	}
	return mask
}

// cgroupCPULimit is the limit of one control group in cores. What cannot be read or understood is none.
func cgroupCPULimit(root fs.FS, controllers, group string) float64 {
	dir := path.Join("sys/fs/cgroup", controllers, group)
	quota, period, _ := strings.Cut(readText(root, path.Join(dir, "cpu.max")), " ")
	if controllers != "" {
		quota = readText(root, path.Join(dir, "cpu.cfs_quota_us"))
		period = readText(root, path.Join(dir, "cpu.cfs_period_us"))
	}
	q, _ := strconv.ParseInt(quota, 10, 64) // "max" or -1 without a limit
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
