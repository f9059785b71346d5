package run

import (
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"
)

func TestCoresAllowed(t *testing.T) {
	const groups, status, sys = "proc/self/cgroup", "proc/self/status", "sys/fs/cgroup/"
	type files = map[string]string
	for name, c := range map[string]struct {
		files files
		want  float64
	}{
		"no Linux":        {nil, 8},
		"no limit":        {files{groups: "0::/\n", sys + "cpu.max": "max 100000\n"}, 8},
		"half a core":     {files{groups: "0::/\n", sys + "cpu.max": "50000 100000\n"}, 0.5},
		"a group above":   {files{groups: "0::/a/b\n", sys + "a/cpu.max": "150000 100000\n", sys + "a/b/cpu.max": "400000 100000\n"}, 1.5},
		"another's limit": {files{groups: "0::/a\n", sys + "b/cpu.max": "50000 100000\n"}, 8},
		"version 1 in a container": {files{groups: "5:cpuset:/x\n4:cpu,cpuacct:/docker/1\n",
			sys + "cpu,cpuacct/cpu.cfs_quota_us": "25000\n", sys + "cpu,cpuacct/cpu.cfs_period_us": "100000\n"}, 0.25},
		"version 1 without a limit": {files{groups: "1:cpu:/\n", sys + "cpu/cpu.cfs_quota_us": "-1\n", sys + "cpu/cpu.cfs_period_us": "100000\n"}, 8},
		"bound below the limit": {files{status: "Name:\tx\nCpus_allowed:\t01,00000006\nCpus_allowed_list:\t1-2,32\n",
			groups: "0::/\n", sys + "cpu.max": "400000 100000\n"}, 3},
		"nonsense": {files{status: "x\nCpus_allowed:\t?", groups: "0\n0::/\n", sys + "cpu.max": "5 0"}, 8},
	} {
		root := fstest.MapFS{}
		for file, text := range c.files {
			root[file] = &fstest.MapFile{Data: []byte(text)}
		}
		require.Equal(t, c.want, coresAllowed(root, 8), name)
	}
}
